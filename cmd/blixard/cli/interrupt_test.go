package cli

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// Whenever a command is interrupted, and whatever it was waiting for, it reports that.
func TestInterruptedCommandsReportIt(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, and never answers
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	closed.Close()
	leaderless := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", "no leader confirmed the request in time", "")
		connect.NewErrorWriter().Write(w, r, apierr.Wire(err))
	}))
	defer leaderless.Close()

	// The commands mostly wait, so the three kinds of servers are tried together.
	var running sync.WaitGroup
	defer running.Wait()
	for _, servers := range []string{leaderless.Listener.Addr().String(), silent.Addr().String(), silent.Addr().String() + "," + closed.Addr().String()} {
		running.Go(func() {
			for _, command := range []string{
				"vm list", "vm get a", "vm create a --flake github:a/b#a", "vm stop a b", "vm delete -y a", "logs a", "logs -f a", "stats", "vm list -w",
				"events", "events -f", "node list", "node drain a", "cluster status", "cluster save-state -", "volume create a --size 1", "snapshot list",
			} {
				isStream := strings.Contains(command, "logs") || strings.Contains(command, "save-state") || command == "stats"
				lacksLeader := strings.Contains(leaderless.URL, servers)
				if isStream && lacksLeader {
					continue // streams fail at once without a leader
				}
				for after := time.Millisecond; after < 500*time.Millisecond; after *= 20 {
					ctx, cancel := context.WithCancel(t.Context())
					time.AfterFunc(after, cancel)
					var out, errs bytes.Buffer
					args := append(strings.Fields(command), "--server", servers, "--timeout", "10m")
					if code := Run(ctx, args, strings.NewReader(""), &out, &errs); code != failure.ExitInterrupted {
						t.Errorf("%s at %s, interrupted after %s: exit code %d, %s", command, servers, after, code, &errs)
					}
				}
			}
		})
	}
}
