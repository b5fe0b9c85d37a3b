// Package logcluster writes and reads records through any broker of a logcluster cluster, or
// through one load balancer in front of all of them.
//
// [Connect] returns a [Client]. With it, [NewProducer] writes to a topic, [Subscribe] reads topics,
// [Work] processes a queue, and [Subscription.Transact] writes results and acknowledges their inputs
// atomically.
//
// An acknowledgement waits for the sends that the client made while the record was being processed.
// If one fails, and the application has not taken that failure with [Result.Wait], the record is
// delivered again.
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
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "logcluster.example/clients/go/logclusterv1"
)

// Config configures a [Client]. Only Address is required.
type Config struct {
	// Address is the "host:port" of a broker's gRPC port or of a load balancer. Several addresses,
	// separated by commas, are tried in turn, and so are the IP addresses of one name.
	Address string
	// TLS enables TLS. Set its RootCAs for a private CA, and Certificates for a client certificate.
	TLS *tls.Config
	// User and Password require TLS, except on a loopback address.
	User, Password string
	// PasswordFile names a file whose first line is the password. The client follows its changes.
	PasswordFile string
	// PasswordFunc returns the current password. It is called for every request, also concurrently,
	// so it should cache the password.
	PasswordFunc func(context.Context) (string, error)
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
	// Propagator carries trace context from senders to handlers.
	Propagator Propagator
}

// A Client is a connection to a cluster. It is safe for concurrent use, and one is usually enough.
type Client struct {
	config     Config
	ctx        context.Context // ends all requests
	abort      context.CancelFunc
	close      func() error
	connector  *connector
	login      login
	slots      chan struct{} // holds a value for each unary call in flight
	warned     atomic.Pointer[time.Time]
	idleTokens chan []byte // for transactions
	sends      sendLog

	mu sync.Mutex
	// The closers, of type func() error. Readers are workers and subscriptions.
	readers, producers list.List
}

// Connect verifies the address and the credentials, and gives up after about five seconds. The
// context applies only to this call.
func Connect(ctx context.Context, config Config) (*Client, error) {
	addresses := strings.Split(strings.ReplaceAll(config.Address, " ", ""), ",")
	for _, address := range addresses {
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			return nil, refusal(ErrInvalidConfig, "the address %q is not of the form HOST:PORT", address)
		}
		loopback := host == "localhost" || net.ParseIP(host).IsLoopback()
		if (config.User != "" || config.Token != nil) && config.TLS == nil && !loopback {
			return nil, refusal(ErrInvalidConfig, "credentials for %q require TLS; set Config.TLS", address)
		}
	}
	if err := checkLogin(config); err != nil {
		return nil, err
	}
	config.Timeout = min(cmp.Or(config.Timeout, 2*time.Minute), forever)
	config.Logger = cmp.Or(config.Logger, slog.Default())
	c := &Client{
		config: config, connector: newConnector(addresses, config),
		slots: make(chan struct{}, maxConcurrentCalls), idleTokens: make(chan []byte, 1_000),
	}
	c.login.config = &c.config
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
	return c, nil
}

// Close stops the client's workers and subscriptions, then flushes its producers, and returns their
// errors. A subscription's loop gets five seconds to finish its current message. Close waits for
// running handlers without a limit, so a handler must not call it.
func (c *Client) Close() error { return errors.Join(c.close(), c.closeAll()) }

// Shutdown is like [Client.Close], but when ctx ends, it cancels all requests and handlers, and
// returns without waiting for the handlers. Its error then says what is unconfirmed.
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
	c.abort()
	c.connector.close()
}

// processName identifies this process to operators.
var processName = sync.OnceValue(func() string {
	host, _ := os.Hostname()
	return fmt.Sprintf("%s:%d", shorten(host, 200), os.Getpid())
})
