// Package logcluster writes and reads records through any broker of a logcluster cluster, or
// through one load balancer in front of all of them.
//
// [Connect] returns a [Client]. With it, [NewProducer] writes to a topic, [Subscribe] reads topics,
// [Work] processes a queue, and [Subscription.Transact] writes results and acknowledges their inputs
//
// Every call reconnects and retries when a broker fails, and a retry stores nothing twice. An
// error is an [*Error], or the error of the call's context. Test for both with [errors.Is].
package logcluster

import (
	"cmp"
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	pb "logcluster.example/clients/go/logclusterv1"
)

// Config configures a [Client]. Only Address is required.
type Config struct {
	// Address is the "host:port" of a broker's gRPC port or of a load balancer. Several addresses,
	// separated by commas, are tried in turn.
	Address string
	// TLS enables TLS. Set its RootCAs for a private CA, and Certificates for a client certificate.
	TLS *tls.Config
	// User and Password require TLS, except on a loopback address.
	User, Password string
	// Token returns a bearer token, and requires TLS like a password. It is called for every
	// request, also concurrently, so it should cache the token.
	Token func(context.Context) (string, error)
	// ClientID names the application in quotas and in the brokers' logs.
	ClientID string
	// Timeout is how long a request is retried. The default is two minutes.
	Timeout time.Duration
	// TransactionalIDPrefix starts the IDs that [Client.Transact] uses. The default is the user's
	// name and a dot.
	TransactionalIDPrefix string
	// Logger receives warnings about retries and failed jobs. The default is [slog.Default].
	Logger *slog.Logger
}

// A Client is a connection to a cluster. It is safe for concurrent use, and one is usually enough.
type Client struct {
	config     Config
	ctx        context.Context // ends all requests
	abort      context.CancelFunc
	close      func() error
	idleTokens chan []byte // for transactions
	renewable  bool        // a token has been accepted, so a refused one may only be stale

	mu        sync.Mutex
	addresses []string         // the first one is dialed next
	conn      *grpc.ClientConn // nil if the next request must dial
	// The closers, of type func() error. Readers are workers and subscriptions.
	readers, producers list.List
}

// dial replaces the TCP dialer in tests.
var dial func(context.Context, string) (net.Conn, error)

// Connect verifies the address and the credentials, and gives up after about five seconds. The
// context applies only to this call.
func Connect(ctx context.Context, config Config) (*Client, error) {
	addresses := strings.Split(strings.ReplaceAll(config.Address, " ", ""), ",")
	for _, address := range addresses {
		host, _, _ := net.SplitHostPort(address)
		loopback := host == "localhost" || net.ParseIP(host).IsLoopback()
		if (config.User != "" || config.Token != nil) && config.TLS == nil && !loopback {
			return nil, refusal(ErrInvalidConfig, "credentials for %q require TLS; set Config.TLS", address)
		}
	}
	config.Timeout = min(cmp.Or(config.Timeout, 2*time.Minute), forever)
	config.Logger = cmp.Or(config.Logger, slog.Default())
	c := &Client{config: config, addresses: addresses, idleTokens: make(chan []byte, 1_000)}
	c.ctx, c.abort = context.WithCancel(context.Background())
	c.close = sync.OnceValue(c.closeAll)
	err := c.retry(ctx, min(minPatience, config.Timeout), func(op *operation) error {
		op.patience = minPatience / 2 // leaves time for a second broker if the first one hangs
		return op.call(pb.AuthenticationService_WhoAmI_FullMethodName, &pb.WhoAmIRequest{}, &pb.WhoAmIResponse{})
	})
	if err != nil {
		c.Close()
		return nil, err
	}
	c.renewable = config.Token != nil
	return c, nil
}

// Close stops the client's workers and subscriptions, then flushes its producers, and returns their
// errors. A subscription's loop gets five seconds to finish its current message. Close waits for
// running handlers without a limit, so a handler must not call it.
func (c *Client) Close() error { return errors.Join(c.close(), c.closeAll()) }

// Shutdown is like [Client.Close], but when ctx ends, it cancels all requests and handlers, and
// returns without waiting for the handlers.
func (c *Client) Shutdown(ctx context.Context) error {
	defer context.AfterFunc(ctx, c.disconnect)()
	return c.Close()
}

func (c *Client) closeAll() (err error) {
	defer c.disconnect()
	for {
		c.mu.Lock()
		results, n := make(chan error), 0
		// Readers close first: otherwise they would acknowledge records whose outputs are refused.
		for entry := cmp.Or(c.readers.Front(), c.producers.Front()); entry != nil; entry = entry.Next() {
			go func() { results <- entry.Value.(func() error)() }()
			n++
		}
		c.mu.Unlock()
		if n == 0 {
			return err
		}
		for range n {
			err = errors.Join(err, <-results)
		}
	}
}

// track inserts a closer into a list. The result runs it once, and removes it.
func (c *Client) track(closers *list.List, closer func() error) func() error {
	var entry *list.Element
	once := sync.OnceValue(func() error {
		err := closer()
		c.mu.Lock()
		defer c.mu.Unlock()
		closers.Remove(entry)
		return err
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	entry = closers.PushBack(once)
	return once
}

func (c *Client) disconnect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.abort(); c.conn != nil {
		c.conn.Close()
	}
}

func (c *Client) connection() (_ *grpc.ClientConn, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil || c.ctx.Err() != nil {
		return c.conn, c.ctx.Err()
	}
	security := insecure.NewCredentials()
	if c.config.TLS != nil {
		security = credentials.NewTLS(c.config.TLS)
	}
	c.conn, err = grpc.NewClient("passthrough:///"+c.addresses[0],
		grpc.WithTransportCredentials(security), grpc.WithUserAgent(cmp.Or(c.config.ClientID, "logcluster-go")),
		grpc.WithContextDialer(dial), grpc.WithNoProxy(), grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes), grpc.MaxCallSendMsgSize(maxMessageBytes)))
	c.addresses = append(c.addresses[1:], c.addresses[0])
	return c.conn, err
}

// discard closes a failed connection, whose other requests then retry. gRPC's own reconnection
// would back off, although the next dial may reach another broker.
func (c *Client) discard(conn *grpc.ClientConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn == conn {
		c.conn = nil
		go conn.Close() // takes seconds if the peer has stopped reading
	}
}
