package logcluster

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

// A connection is replaced after its first failure, because gRPC's own reconnection would back off
// although the next dial may reach another broker. Requests that still use it run to their end.
type connection struct {
	*grpc.ClientConn
	users int // guarded by Client.mu
}

// attempt runs one request on the current connection, with credentials in its context.
func (c *Client) attempt(ctx context.Context, request func(context.Context, *grpc.ClientConn) error) error {
	ctx, err := c.authorize(ctx)
	if err != nil {
		return err
	}
	conn, err := c.acquire()
	if err != nil {
		return err
	}
	err = request(ctx, conn.ClientConn)

	c.mu.Lock()
	if e, ok := errors.AsType[*Error](err); ok && e.needsNewConnection() && c.conn == conn {
		c.conn = nil
	}
	conn.users--
	unused := conn.users == 0 && c.conn != conn
	c.mu.Unlock()
	if unused {
		go conn.Close() // takes seconds if the peer has stopped reading
	}
	return err
}

func (c *Client) acquire() (*connection, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return nil, refusal(ErrClosed, "the client is closed")
	}
	if c.conn == nil {
		security := insecure.NewCredentials()
		if c.config.TLS != nil {
			security = credentials.NewTLS(c.config.TLS)
		}
		conn, err := grpc.NewClient("passthrough:///"+c.addresses[c.dials%len(c.addresses)],
			grpc.WithTransportCredentials(security),
			grpc.WithUserAgent(c.config.ClientID),
			grpc.WithContextDialer(c.config.Dial),
			grpc.WithNoProxy(),
			grpc.WithDisableRetry(),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes)))
		if err != nil {
			return nil, refusal(ErrInvalidConfig, "%w", err)
		}
		c.conn = &connection{ClientConn: conn}
		c.dials++
	}
	c.conn.users++
	return c.conn, nil
}

// authorize replaces the context's gRPC metadata, which may hold credentials for another service.
func (c *Client) authorize(ctx context.Context) (context.Context, error) {
	md := metadata.MD{}
	if c.config.User != "" {
		md.Set("authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(c.config.User+":"+c.config.Password)))
	} else if c.config.Token != nil {
		token, err := c.config.Token(ctx)
		if err != nil {
			e := refusal(ErrAuthenticationFailed, "cannot get a token: %w", err)
			e.Retriable = true // an outage of the issuer must not end subscriptions
			return nil, e
		}
		if token = strings.TrimSpace(token); !isPrintableASCII(token) {
			return nil, refusal(ErrAuthenticationFailed, "the token is not printable ASCII")
		}
		md.Set("authorization", "Bearer "+token)
	}
	return metadata.NewOutgoingContext(ctx, md), nil
}

func isPrintableASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' })
}

func newUUID() string {
	var b [16]byte
	rand.Read(b[:])
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
