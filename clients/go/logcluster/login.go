package logcluster

import (
	"context"
	"encoding/base64"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
)

const (
	passwordCacheTime = time.Second
	// refusalPause keeps a client well below the rate at which brokers suspect guessing.
	refusalPause = 2 * time.Second
)

// A login supplies the authorization of each request.
type login struct {
	config *Config

	mu       sync.Mutex
	accepted bool   // the client has connected, so refused credentials may only be stale
	password string // from the file
	readAt   time.Time
	refused  string // the authorization that a broker has last refused
	refusal  *Error
	nextTry  time.Time // of that authorization
}

func checkLogin(config Config) error {
	passwords := 0
	for _, given := range []bool{config.Password != "", config.PasswordFile != "", config.PasswordFunc != nil} {
		if given {
			passwords++
		}
	}
	if passwords > 1 {
		return refusal(ErrInvalidConfig, "set only one of Password, PasswordFile and PasswordFunc")
	} else if config.User == "" && (config.PasswordFile != "" || config.PasswordFunc != nil) {
		return refusal(ErrInvalidConfig, "PasswordFile and PasswordFunc require a User")
	} else if config.PasswordFile != "" {
		if _, err := readPassword(config.PasswordFile); err != nil {
			return refusal(ErrInvalidConfig, "%w", err)
		}
	}
	return nil
}

// authorization returns the value of the header, or "" without credentials. However many requests
// wait, credentials that were refused are tried only once in each refusalPause.
func (l *login) authorization(ctx context.Context) (string, error) {
	value, err := l.fetch(ctx)
	if err != nil { // an outage of their source must not end subscriptions
		return "", refusal(ErrAuthenticationFailed, "cannot get the credentials: %w", err).retriable()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.refusal != nil && value == l.refused {
		if time.Now().Before(l.nextTry) {
			return "", l.refusal
		}
		l.nextTry = time.Now().Add(refusalPause)
	}
	return value, nil
}

func (l *login) fetch(ctx context.Context) (_ string, err error) {
	password := l.config.Password
	switch {
	case l.config.Token != nil:
		token, err := l.config.Token(ctx)
		return "Bearer " + strings.TrimSpace(token), err
	case l.config.User == "":
		return "", nil
	case l.config.PasswordFunc != nil:
		password, err = l.config.PasswordFunc(ctx)
	case l.config.PasswordFile != "":
		password, err = l.cachedPassword()
	}
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(l.config.User+":"+password)), err
}

// cachedPassword keeps the previous password while the file is being replaced.
func (l *login) cachedPassword() (string, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.readAt) >= passwordCacheTime {
		password, err := readPassword(l.config.PasswordFile)
		if err == nil {
			l.password = password
		} else if l.password == "" || l.refusal != nil {
			return "", err
		}
		l.readAt = time.Now()
	}
	return l.password, nil
}

func readPassword(path string) (string, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	line, _, _ := strings.Cut(strings.TrimPrefix(string(content), "\uFEFF"), "\n")
	if line = strings.TrimRight(line, "\r"); line == "" {
		return "", fmt.Errorf("the first line of %s has no password", path)
	}
	return line, nil
}

func (l *login) noteAccepted(authorization string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.accepted = true; authorization == l.refused {
		l.refusal = nil
	}
}

// noteRefused returns the error, which is retriable if the credentials can be renewed.
func (l *login) noteRefused(authorization string, e *Error) *Error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.accepted || l.config.Token == nil && l.config.PasswordFunc == nil && l.config.PasswordFile == "" {
		return e
	}
	l.refused, l.refusal = authorization, e.withDefinite(true).retriable()
	l.nextTry, l.readAt = time.Now().Add(refusalPause), time.Time{}
	return e.retriable()
}
