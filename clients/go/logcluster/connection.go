package logcluster

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// dialPatience limits the wait for one IP address, if the name has others.
const dialPatience = time.Second

// Tests replace the network.
var (
	dial   = new(net.Dialer).DialContext
	lookup = net.DefaultResolver.LookupHost
)

// A connection leads to one broker.
type connection struct {
	*grpc.ClientConn
	opened    time.Time
	answered  atomic.Int64 // the time from opened to the broker's latest answer
	discarded atomic.Bool
}

func (c *connection) noteAnswer() { c.answered.Store(int64(time.Since(c.opened))) }

func (c *connection) silence() time.Duration {
	return time.Since(c.opened) - time.Duration(c.answered.Load())
}

// A connector keeps one connection, and opens the next one to another address.
type connector struct {
	options []grpc.DialOption

	mu        sync.Mutex
	addresses []string    // the first one is dialed next
	tried     []string    // IP addresses with ports, the least recently dialed first
	current   *connection // nil if the next request must dial
	closed    bool
}

func newConnector(addresses []string, config Config) *connector {
	security := insecure.NewCredentials()
	if config.TLS != nil {
		security = credentials.NewTLS(config.TLS)
	}
	c := &connector{addresses: addresses}
	c.options = []grpc.DialOption{
		grpc.WithTransportCredentials(security), grpc.WithUserAgent(cmp.Or(config.ClientID, "logcluster-go")),
		grpc.WithContextDialer(c.dialName), grpc.WithNoProxy(), grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes), grpc.MaxCallSendMsgSize(maxMessageBytes)),
	}
	return c
}

func (c *connector) get() (*connection, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errClientClosed
	}
	if c.current == nil {
		conn, err := grpc.NewClient("passthrough:///"+c.addresses[0], c.options...)
		if err != nil {
			return nil, refusal(ErrInvalidConfig, "%w", err)
		}
		c.current = &connection{ClientConn: conn, opened: time.Now()}
		c.addresses = append(c.addresses[1:], c.addresses[0])
	}
	return c.current, nil
}

// discard closes a failed connection, whose other requests then retry. gRPC's own reconnection
// would back off, although the next dial may reach another broker.
func (c *connector) discard(conn *connection) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current == conn {
		c.current = nil
		conn.discarded.Store(true)
		go conn.Close() // takes seconds if the peer has stopped reading
	}
}

func (c *connector) close() {
	c.mu.Lock()
	conn := c.current
	c.current, c.closed = nil, true
	c.mu.Unlock()
	if conn != nil {
		conn.Close()
	}
}

// dialName prefers the name's IP addresses that have not been tried for longest. Go's dialer would
// return to a frozen broker each time, because its host still accepts connections.
func (c *connector) dialName(ctx context.Context, address string) (conn net.Conn, err error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	ips, err := lookup(ctx, cmp.Or(host, "localhost"))
	if err != nil {
		return nil, err
	}
	var candidates []string
	for _, ip := range ips {
		candidates = append(candidates, net.JoinHostPort(ip, port))
	}
	c.mu.Lock()
	slices.SortStableFunc(candidates, func(a, b string) int { return slices.Index(c.tried, a) - slices.Index(c.tried, b) })
	c.mu.Unlock()
	for i, candidate := range candidates {
		c.noteDial(candidate)
		patience := dialPatience
		if i == len(candidates)-1 {
			patience = maxPatience
		}
		limited, cancel := context.WithTimeout(ctx, patience)
		conn, err = dial(limited, "tcp", candidate)
		if cancel(); err == nil || ctx.Err() != nil {
			break
		}
	}
	return conn, err
}

func (c *connector) noteDial(address string) {
	const remembered = 256
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tried = append(slices.DeleteFunc(c.tried, func(a string) bool { return a == address }), address)
	c.tried = c.tried[max(len(c.tried)-remembered, 0):]
}
