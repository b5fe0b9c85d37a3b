package logcluster_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	"logcluster.example/clients/go/logcluster"
	pb "logcluster.example/clients/go/logclusterv1"
)

type record = logcluster.Record[string]

var (
	ctx       = context.Background()
	text      = logcluster.String()
	errBroken = status.Error(codes.Unavailable, "the connection broke")
)

// A broker is an in-memory gRPC server that hands every call to the test.
type broker struct {
	*testing.T
	config logcluster.Config
	client *logcluster.Client
	layout *pb.TopicLayout
	calls  map[string]chan *call
	dials  atomic.Int32
	down   atomic.Bool
}

type call struct {
	grpc.ServerStream
	status chan error
}

// scenario runs a test in virtual time. It fails if a goroutine outlives the client.
func scenario(t *testing.T, name string, test func(*broker), configure ...func(*logcluster.Config)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			b := &broker{T: t, layout: layoutOf(1), calls: map[string]chan *call{}}
			for _, method := range []string{"OpenProducer", "SendBatches", "CreateTopic", "Subscribe", "Receive", "Settle", "Transact"} {
				b.calls[method] = make(chan *call)
			}
			listener := bufconn.Listen(1 << 16)
			server := grpc.NewServer(grpc.UnknownServiceHandler(b.serve), grpc.MaxRecvMsgSize(16<<20))
			go server.Serve(listener)
			defer server.Stop()
			b.config = logcluster.Config{Address: "localhost:1", Logger: slog.New(slog.DiscardHandler)}
			*logcluster.Lookup = func(_ context.Context, host string) ([]string, error) {
				return strings.Split(host, "_"), nil
			}
			*logcluster.Dial = func(ctx context.Context, _, address string) (net.Conn, error) {
				if b.dials.Add(1); address == "frozen:1" {
					conn, _ := net.Pipe()
					return conn, nil
				} else if b.down.Load() || address != "localhost:1" {
					return nil, errors.New("connection refused")
				}
				return listener.DialContext(ctx)
			}
			for _, change := range configure {
				change(&b.config)
			}
			b.client = must(logcluster.Connect(ctx, b.config))
			defer b.client.Shutdown(cancelled())
			test(b)
		})
	})
}

func (b *broker) serve(_ any, stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	if method == pb.AuthenticationService_WhoAmI_FullMethodName {
		return stream.SendMsg(&pb.WhoAmIResponse{})
	}
	c := &call{stream, make(chan error, 1)}
	for calls := b.calls[path.Base(method)]; ; calls = nil {
		select {
		case calls <- c:
		case err := <-c.status:
			return err
		case <-stream.Context().Done():
			return stream.Context().Err()
		}
	}
}

// expect waits for the next call of a method, and reads its first message.
func (b *broker) expect(method string, request proto.Message) *call {
	b.Helper()
	synctest.Wait()
	select {
	case c := <-b.calls[method]:
		b.is(c.RecvMsg(request), nil)
		return c
	case <-time.After(time.Hour):
		b.Fatal("no call of", method)
		return nil
	}
}

func (b *broker) expectNone(method string, d time.Duration) {
	b.Helper()
	select {
	case <-b.calls[method]:
		b.Fatal("unexpected call of", method)
	case <-time.After(d):
	}
}

func (c *call) reply(response proto.Message) { c.end(c.SendMsg(response)) }

func (c *call) end(err error) {
	c.status <- err
	synctest.Wait()
}

func (b *broker) equal(got, want any) {
	b.Helper()
	if !reflect.DeepEqual(got, want) {
		b.Fatalf("got %v, want %v", got, want)
	}
}

// is checks an error, and returns its details.
func (b *broker) is(got, want error) *logcluster.Error {
	b.Helper()
	if !errors.Is(got, want) {
		b.Fatalf("got %v, want %v", got, want)
	}
	e, _ := errors.AsType[*logcluster.Error](got)
	return e
}

// refuse returns the status of a definite error, which is retriable if retryAfter is positive.
func refuse(name logcluster.ErrorName, retryAfter time.Duration) error {
	return must(status.New(codes.Aborted, "refused").WithDetails(&errdetails.ErrorInfo{
		Domain: "logcluster", Reason: string(name),
		Metadata: map[string]string{
			"definite": "true", "retriable": fmt.Sprint(retryAfter > 0),
			"retry_after_ms": fmt.Sprint(retryAfter.Milliseconds()),
		},
	})).Err()
}

// start runs f in the background.
func start[T any](f func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- f() }()
	synctest.Wait()
	return result
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func errorOf[T any](_ T, err error) error { return err }

func cancelled() context.Context {
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return ctx
}
