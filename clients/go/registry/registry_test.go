package registry_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"logcluster.example/clients/go/logcluster"
	"logcluster.example/clients/go/registry"
)

const prefix = "\x00\x00\x00\x00\x07"

func serve(t *testing.T, answer func(*http.Request) (int, string)) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		status, body := answer(r)
		w.Header().Set("Location", "/elsewhere")
		w.WriteHeader(status)
		io.WriteString(w, body)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

func frozen(r *http.Request) (int, string) {
	<-r.Context().Done()
	return 500, ""
}

func jsonCodec(ctx context.Context, config registry.Config, schema string) (logcluster.Codec[int], error) {
	client, err := registry.New(config)
	if err != nil {
		return logcluster.Codec[int]{}, err
	}
	return registry.JSON[int](ctx, client, schema, registry.Options{Topic: "t"})
}

func TestARequestPassesAFrozenAddressAndAFailureWithThePasswordOfTheMoment(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	os.WriteFile(file, []byte("old \r\n"), 0o600)
	var passwords []string
	working := serve(t, func(r *http.Request) (int, string) {
		_, password, _ := r.BasicAuth()
		if passwords = append(passwords, password); len(passwords) == 1 {
			os.WriteFile(file, []byte("new"), 0o600)
			return 503, ""
		}
		return 200, `{"id":7,"schemaType":"JSON"}`
	})
	urls := working + "/, " + serve(t, frozen)
	codec, err := jsonCodec(t.Context(), registry.Config{URL: urls, User: "app", PasswordFile: file, Timeout: 6 * time.Second}, "")
	if err != nil {
		t.Fatal(err)
	}
	if data, _ := codec.Encode(1); string(data) != prefix+"1" || !slices.Equal(passwords, []string{"old ", "new"}) {
		t.Errorf("wrote %q after the passwords %q", data, passwords)
	}
}

func TestResponsesBecomeErrors(t *testing.T) {
	for _, c := range []struct {
		status int
		body   string
		want   error
	}{
		{409, `{"message":"x"}`, registry.ErrIncompatibleSchema},
		{401, ``, registry.ErrAccessDenied},
		{404, `{"error_code":40401}`, registry.ErrSchemaNotFound},
		{404, `<html>`, registry.ErrRefused},
		{307, ``, registry.ErrRefused},
		{200, `{}`, registry.ErrRefused},
	} {
		url := serve(t, func(*http.Request) (int, string) { return c.status, c.body })
		if _, err := jsonCodec(t.Context(), registry.Config{URL: url}, "{}"); !errors.Is(err, c.want) {
			t.Errorf("%v: got %v", c, err)
		}
	}
	config := registry.Config{URL: serve(t, frozen), Timeout: 50 * time.Millisecond}
	if _, err := jsonCodec(t.Context(), config, "{}"); !errors.Is(err, registry.ErrUnavailable) {
		t.Errorf("got %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := jsonCodec(ctx, registry.Config{URL: config.URL}, "{}"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
}

func TestBadSettingsAreRefusedBeforeAnyRequest(t *testing.T) {
	for _, url := range []string{"", "127.0.0.1:7077", "http://a:b@127.0.0.1", "http://127.0.0.1?x", "http://registry.invalid"} {
		if _, err := registry.New(registry.Config{URL: url, User: "app"}); !errors.Is(err, logcluster.ErrInvalidConfig) {
			t.Errorf("%q: got %v", url, err)
		}
	}
}

func TestReadersRefuseOtherValues(t *testing.T) {
	reader := registry.ProtobufReader[*wrapperspb.Int64Value]()
	if value, err := reader.Decode([]byte(prefix + "\x02\x04\x08\x05")); err != nil || value.Value != 5 {
		t.Errorf("got %v, %v", value, err)
	}
	for data, reason := range map[string]string{
		"":                              "without a registry",
		"\x08\x05\x08\x05\x08\x05":      "without a registry",
		prefix:                          "not Protobuf",
		prefix + "{}":                   "not Protobuf",
		prefix + "\x02":                 "not Protobuf",
		prefix + "\xfe\xff\xff\xff\x0f": "not Protobuf",
		prefix + "\x02\x06\x08\x05":     "message [3]",
	} {
		if _, err := reader.Decode([]byte(data)); err == nil || !strings.Contains(err.Error(), reason) {
			t.Errorf("%q: got %v", data, err)
		}
	}
	if _, err := registry.JSONReader[int]().Decode([]byte("123456")); err == nil {
		t.Error("read plain JSON")
	}
	if _, err := reader.Encode(wrapperspb.Int64(1)); err == nil {
		t.Error("wrote without a schema ID")
	}
}
