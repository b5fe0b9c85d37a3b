// Package registry makes codecs that read and write the framing of a schema registry.
//
// [Protobuf] and [JSON] use the registry while they make a codec, which never uses it afterwards.
// [ProtobufReader] and [JSONReader] need no registry.
package registry

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"logcluster.example/clients/go/logcluster"
)

// The names of the [logcluster.Error] values that this package returns.
const (
	ErrUnavailable        logcluster.ErrorName = "RegistryUnavailable"
	ErrSchemaNotFound     logcluster.ErrorName = "SchemaNotFound"
	ErrIncompatibleSchema logcluster.ErrorName = "IncompatibleSchema"
	ErrAccessDenied       logcluster.ErrorName = "RegistryAccessDenied"
	ErrRefused            logcluster.ErrorName = "RegistryRefused"
)

var failures = map[logcluster.ErrorName]logcluster.Error{
	logcluster.ErrInvalidConfig:        {Code: 40},
	logcluster.ErrAuthenticationFailed: {Code: 58},

	ErrUnavailable:        {Code: 1080, Retriable: true, Hint: "Check the registry's URL and the TLS settings."},
	ErrSchemaNotFound:     {Code: 1082, Hint: "Register the schema with `logcluster schema register`."},
	ErrIncompatibleSchema: {Code: 1083, Hint: "Keep the types of existing fields, and make new ones optional."},
	ErrAccessDenied:       {Code: 1084, Hint: "Check the login and the user's ACLs."},
	ErrRefused:            {Code: 1085},
}

const (
	maxResponseBytes = 32 << 20
	mediaType        = "application/vnd.schemaregistry.v1+json"
)

// Config configures a [Client]. Only URL is required.
type Config struct {
	// URL is one URL, or several separated by commas.
	URL string
	// TLS applies to https URLs.
	TLS *tls.Config
	// User and Password are those of the cluster. They require https, except on a loopback address.
	User, Password string
	// PasswordFile replaces Password. Its first line is read for each request.
	PasswordFile string
	// PasswordFunc replaces Password, and is called for each request.
	PasswordFunc func(context.Context) (string, error)
	// Token returns a bearer token, which replaces User.
	Token func(context.Context) (string, error)
	// Timeout is how long a request is retried. The default is 30 seconds.
	Timeout time.Duration
}

// A Client is safe for concurrent use. It keeps no connection open.
type Client struct {
	config    Config
	urls      []string
	transport *http.Transport // unlike an http.Client, it follows no redirect with the credentials
	preferred atomic.Int64    // the index of the URL that answered last
}

// New checks the configuration. It sends no request.
func New(config Config) (*Client, error) {
	config.Timeout = cmp.Or(config.Timeout, 30*time.Second)
	if config.User == "" && (config.Password != "" || config.PasswordFile != "" || config.PasswordFunc != nil) {
		return nil, failure(logcluster.ErrInvalidConfig, "a password requires Config.User")
	}
	if config.Timeout < 0 {
		return nil, failure(logcluster.ErrInvalidConfig, "Config.Timeout must not be negative")
	}
	if strings.Contains(config.URL, "@") {
		return nil, failure(logcluster.ErrInvalidConfig, "the registry's URL must not contain credentials")
	}
	c := &Client{config: config, transport: &http.Transport{TLSClientConfig: config.TLS.Clone(), DisableKeepAlives: true}}
	if config.TLS != nil {
		c.transport.TLSClientConfig.NextProtos = nil // the settings may be shared with gRPC, which needs HTTP/2
	}
	for text := range strings.SplitSeq(config.URL, ",") {
		text = strings.TrimRight(strings.TrimSpace(text), "/")
		u, err := url.Parse(text)
		if err != nil || u.Host == "" || strings.ContainsAny(text, "?#") || u.Scheme != "http" && u.Scheme != "https" {
			return nil, failure(logcluster.ErrInvalidConfig, "expected a registry URL such as http://127.0.0.1:7077, not %q", text)
		}
		loopback := u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
		if (config.User != "" || config.Token != nil) && u.Scheme == "http" && !loopback {
			return nil, failure(logcluster.ErrInvalidConfig, "credentials for %s require https, except on a loopback address", text)
		}
		c.urls = append(c.urls, text)
	}
	return c, nil
}

// request sends a POST if there is a schema, and otherwise a GET.
func (c *Client) request(ctx context.Context, subject, path string, body *schema, result any) error {
	limited, cancel := context.WithTimeout(ctx, c.config.Timeout)
	defer cancel()
	reasons := make([]string, len(c.urls))
	for attempt, first := 0, int(c.preferred.Load()); limited.Err() == nil; attempt++ {
		index := (first + attempt) % len(c.urls)
		err := c.attempt(limited, c.urls[index], subject, path, body, result)
		if _, refused := errors.AsType[*logcluster.Error](err); err == nil || refused && limited.Err() == nil {
			c.preferred.Store(int64(index))
			return err
		}
		if reasons[index] == "" || limited.Err() == nil {
			reasons[index] = fmt.Sprintf("%s: %v", c.urls[index], err)
		}
		pause := min(50*time.Millisecond<<min(attempt/len(c.urls), 5), time.Second)
		select {
		case <-time.After(pause + rand.N(pause)):
		case <-limited.Done():
		}
	}
	reasons = slices.DeleteFunc(reasons, func(reason string) bool { return reason == "" })
	err := failure(ErrUnavailable, "the schema registry is unavailable: %s", strings.Join(reasons, "; "))
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", ctx.Err(), err)
	}
	return err
}

// attempt returns a *logcluster.Error only if another attempt is of no use.
func (c *Client) attempt(ctx context.Context, base, subject, path string, body *schema, result any) error {
	// An address that never responds must leave time for the others.
	ctx, cancel := context.WithTimeout(ctx, c.config.Timeout/time.Duration(len(c.urls)))
	defer cancel()
	method, content := http.MethodGet, []byte(nil)
	if body != nil {
		method = http.MethodPost
		content, _ = json.Marshal(body) // only strings and integers
	}
	target := base + "/subjects/" + url.PathEscape(subject) + path
	request, err := http.NewRequestWithContext(ctx, method, target, bytes.NewReader(content))
	if err != nil {
		return err
	}
	request.Header = http.Header{"Accept": {mediaType}, "Content-Type": {mediaType}}
	if err := c.logIn(request); err != nil {
		return failure(logcluster.ErrAuthenticationFailed, "cannot get the registry's credentials: %v", err)
	}
	response, err := c.transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	data, err := io.ReadAll(http.MaxBytesReader(nil, response.Body, maxResponseBytes))
	if err != nil {
		return err
	}
	if response.StatusCode >= 300 {
		return refusal(response.StatusCode, data, subject, base)
	}
	return json.Unmarshal(data, result)
}

func (c *Client) logIn(request *http.Request) (err error) {
	password := c.config.Password
	switch {
	case c.config.Token != nil:
		token, err := c.config.Token(request.Context())
		request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(token))
		return err
	case c.config.User == "":
		return nil
	case c.config.PasswordFunc != nil:
		password, err = c.config.PasswordFunc(request.Context())
	case c.config.PasswordFile != "":
		var data []byte
		data, err = os.ReadFile(c.config.PasswordFile)
		password, _, _ = strings.Cut(strings.TrimPrefix(string(data), "\ufeff"), "\n")
		password = strings.TrimRight(password, "\r")
	}
	request.SetBasicAuth(c.config.User, password)
	return err
}

func refusal(status int, body []byte, subject, base string) error {
	var problem struct {
		Code    int `json:"error_code"`
		Message string
	}
	_ = json.Unmarshal(body, &problem) // a proxy's page says no more than its status
	reason := fmt.Sprintf("%.4000s", cmp.Or(problem.Message, fmt.Sprint("HTTP status ", status)))
	switch {
	case status >= 500 || status == http.StatusRequestTimeout || status == http.StatusTooManyRequests:
		return errors.New(reason)
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		return failure(ErrAccessDenied, "subject %s: %s", subject, reason)
	case status == http.StatusConflict:
		return failure(ErrIncompatibleSchema, "subject %s: %s", subject, reason)
	case problem.Code/100 == http.StatusNotFound: // a bare 404 comes from a proxy or a wrong path
		return failure(ErrSchemaNotFound, "subject %s: %s", subject, reason)
	}
	return failure(ErrRefused, "%s: subject %s: %s", base, subject, reason)
}

func failure(name logcluster.ErrorName, format string, args ...any) error {
	err := failures[name]
	err.Name, err.Message, err.Definite = name, fmt.Sprintf(format, args...), !err.Retriable
	return &err
}
