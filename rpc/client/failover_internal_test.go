package client

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func TestLateStreamOfCancelledCallIsAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://blixard/", nil)
		if err != nil {
			t.Fatal(err)
		}

		const timeout = time.Second
		late := roundTripFunc(func(*http.Request) (*http.Response, error) {
			time.Sleep(2 * timeout)
			cancel()
			return &http.Response{Body: http.NoBody}, nil
		})
		resp, err := new(Cursor).sendWatched(late, req, []string{"server:1"}, timeout, timeout)
		if err == nil {
			t.Errorf("got the response %v and no error", resp)
		}
	})
}
