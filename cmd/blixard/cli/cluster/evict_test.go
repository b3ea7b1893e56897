package cluster

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient/contexts"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/rpc/mtls"
)

func TestEvictionThatDoesNotBeginLeavesContextUnchanged(t *testing.T) {
	tests := []struct {
		name, ca, wantError string
	}{
		{name: "an invalid CA", ca: "not a PEM file", wantError: "--ca"},
		{name: "no confirmation", wantError: "needs a confirmation"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Setenv("BLIXARD_CONTEXT_DIR", t.TempDir())
			store := contexts.Open()
			if err := os.Mkdir(store.Path(".pending"), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := store.Add("work", store.Path(".pending"), contexts.Login{User: "ada"}); err != nil {
				t.Fatal(err)
			}

			cmd := &removeCmd{Name: "n2", Evict: true, Lost: true}
			withoutTerminal := &cmdclient.Client{Terminal: &output.Terminal{}}
			err := cmd.evictServer(withoutTerminal, evictor{context: "work"}, test.ca, evictionTarget{hasKeys: true})
			if err == nil || !strings.Contains(err.Error(), test.wantError) {
				t.Fatalf("got %v, want an error with %q", err, test.wantError)
			}

			login, err := store.Read("work")
			if err != nil {
				t.Fatal(err)
			}
			if login.Evicting != "" {
				t.Errorf("the context records the eviction of %s, which has not begun", login.Evicting)
			}
		})
	}
}

func TestPinServersClosesConnectionToServerThatRefuses(t *testing.T) {
	closed := make(chan struct{}, 1)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusForbidden)
	}))
	server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			closed <- struct{}{}
		}
	}
	server.StartTLS()
	defer server.Close()

	address := server.Listener.Addr().String()
	flags := &cmdclient.Flags{Server: []string{address}, Context: contexts.Local}
	cli, err := cmdclient.Open(t.Context(), flags, &output.Terminal{Err: io.Discard}, cmdclient.Demand{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()

	recorded := []mtls.Contact{{Name: "n1", Address: address, Key: mtls.KeyOf(server.Certificate())}}
	if pinServers(cli, &mtls.TLS{}, recorded) {
		t.Fatal("the client uses a server that refuses its calls")
	}

	select {
	case <-closed:
	case <-time.After(10 * time.Second):
		t.Error("the connection is still open")
	}
}
