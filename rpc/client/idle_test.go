package client

import (
	"context"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
)

func TestStreamWaitsForSlowReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		body, server := io.Pipe()
		context.AfterFunc(ctx, func() { server.CloseWithError(ctx.Err()) })
		go server.Write([]byte("a"))
		resp := &http.Response{Body: body}
		setIdleTimeout(resp, "n1", time.Second, cancel)
		defer resp.Body.Close()
		resp.Body.Read(make([]byte, 1))
		time.Sleep(time.Minute)
		if ctx.Err() != nil {
			t.Error("the stream ended while its reader was busy")
		}
		if _, err := resp.Body.Read(make([]byte, 1)); connect.CodeOf(err) != connect.CodeUnavailable {
			t.Errorf("a silent server gave %v", err)
		}
	})
}
