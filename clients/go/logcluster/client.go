// Package logcluster writes and reads records through any broker of a logcluster cluster, or
// through one load balancer in front of all of them.
//
// [Connect] returns a [Client]. With it, [NewProducer] writes to a topic, [Subscribe] reads topics,
// [Work] processes a queue, and [Client.Transact] writes results and acknowledges their inputs
// atomically. A [Codec] converts values to and from bytes.
//
// Every call reconnects and retries when a broker fails, and a retry stores nothing twice. An
// error is an [*Error], or the error of the call's context. Test for both with [errors.Is].
package logcluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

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
	// BufferBytes limits the unconfirmed records of each producer. The default is 32 MiB.
	BufferBytes int
	// TransactionalIDPrefix starts the IDs that [Client.Transact] uses. The default is the user's
	// name and a dot.
	TransactionalIDPrefix string
	// Logger receives warnings about retries and failed jobs. The default is [slog.Default].
	Logger *slog.Logger

	// Dial replaces the TCP dialer, for example to use a tunnel.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// addresses validates the configuration and splits its Address.
func (c *Config) addresses() ([]string, error) {
	switch {
	case c.Timeout < 0 || c.BufferBytes < 0:
		return nil, refusal(ErrInvalidConfig, "Timeout and BufferBytes must not be negative")
	case c.User == "" && c.Password != "":
		return nil, refusal(ErrInvalidConfig, "Password requires User")
	case c.User != "" && c.Token != nil:
		return nil, refusal(ErrInvalidConfig, "set either User or Token")
	case !isPrintableASCII(c.ClientID):
		return nil, refusal(ErrInvalidConfig, "ClientID must be printable ASCII")
	}
	addresses := strings.Split(strings.ReplaceAll(c.Address, " ", ""), ",")
	for _, address := range addresses {
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			return nil, refusal(ErrInvalidConfig, "the address %q is not of the form host:port", address)
		}
		loopback := host == "localhost" || net.ParseIP(host).IsLoopback()
		if (c.User != "" || c.Token != nil) && c.TLS == nil && !loopback {
			return nil, refusal(ErrInvalidConfig, "credentials for %s require TLS; set Config.TLS", address)
		}
	}
	return addresses, nil
}

// A Client is a connection to a cluster. It is safe for concurrent use, and one is usually enough.
type Client struct {
	config    Config
	addresses []string
	ctx       context.Context // ends all requests
	abort     context.CancelCauseFunc
	close     func() error

	mu         sync.Mutex
	conn       *connection // nil if the next request must dial
	dials      int
	closers    [stages]map[any]func() error // a stage's map is nil once it is closing
	idleTokens [][]byte                     // for Transact
}

// A client closes in stages: handlers may still write, and outputs are stored before their inputs
// are committed.
const (
	stageWorkers = iota
	stageWriters
	stageSubscriptions
	stages
)

// Connect verifies the address and the credentials, and gives up after about five seconds. The
// context applies only to this call.
func Connect(ctx context.Context, config Config) (*Client, error) {
	addresses, err := config.addresses()
	if err != nil {
		return nil, err
	}
	config.ClientID = cmp.Or(config.ClientID, "logcluster-go")
	config.Timeout = min(cmp.Or(config.Timeout, 2*time.Minute), forever)
	config.BufferBytes = cmp.Or(config.BufferBytes, 32<<20)
	config.Logger = cmp.Or(config.Logger, slog.Default())
	c := &Client{config: config, addresses: addresses}
	c.ctx, c.abort = context.WithCancelCause(context.Background())
	c.close = sync.OnceValue(c.closeAll)
	for stage := range c.closers {
		c.closers[stage] = map[any]func() error{}
	}
	r := c.retrier(min(connectTimeout, config.Timeout))
	r.patience = connectTimeout / 2 // leaves time for a second broker if the first one hangs
	r.quiet = true
	err = r.call(ctx, pb.AuthenticationService_WhoAmI_FullMethodName, &pb.WhoAmIRequest{}, &pb.WhoAmIResponse{})
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// Close stops the client's workers, closes its producers and subscriptions, and returns their
// errors. It waits for running handlers, so a handler must not call it.
func (c *Client) Close() error { return c.close() }

// Shutdown is like [Client.Close], but when ctx ends, it cancels all requests and handlers.
func (c *Client) Shutdown(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { c.abort(errAborted) })
	defer stop()
	return c.Close()
}

func (c *Client) closeAll() error {
	var all []error
	for stage := range stages {
		c.mu.Lock()
		closers := slices.Collect(maps.Values(c.closers[stage]))
		c.closers[stage] = nil
		c.mu.Unlock()
		errs := make([]error, len(closers))
		var wg sync.WaitGroup
		for i, closer := range closers {
			wg.Go(func() { errs[i] = closer() })
		}
		wg.Wait()
		all = append(all, errs...)
	}
	c.abort(errAborted)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil {
		c.conn.Close()
	}
	return errors.Join(all...)
}

// register makes Close call closer, unless the owner is unregistered first.
func (c *Client) register(stage int, owner any, closer func() error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closers[stage] == nil {
		return refusal(ErrClosed, "the client is closed")
	}
	c.closers[stage][owner] = closer
	return nil
}

func (c *Client) unregister(stage int, owner any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.closers[stage], owner)
}

// bind returns a context that also ends when the client is aborted.
func (c *Client) bind(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.ctx, func() { cancel(errAborted) })
	return ctx, func() { stop(); cancel(nil) }
}
