package rpc

import (
	"bufio"
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/peer"
)

func TestRemoteLogsWaitForSlowReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		body, host := io.Pipe()
		context.AfterFunc(ctx, func() { host.CloseWithError(ctx.Err()) })
		go host.Write(peer.AppendFrame(nil, []byte{logsData, 'a'}))
		r := &remoteLogs{host: &logv1.Node{}, cancel: cancel, watchdog: time.AfterFunc(logsIdleTimeout, cancel), frames: bufio.NewReader(body)}
		defer r.Close()
		r.Read(make([]byte, 1))
		if time.Sleep(2 * logsIdleTimeout); ctx.Err() != nil {
			t.Error("the stream ended while its reader was busy")
		}
		if _, err := r.Read(make([]byte, 1)); err == nil {
			t.Error("a silent host was not detected")
		}
	})
}
