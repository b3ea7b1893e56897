package cloudhv

import (
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
)

// A pause that fails for a hung disk leaves the vCPUs stopped, and the guest "Running". Here an earlier daemon has asked for it.
func TestFailedPauseIsRepeatedUntilItSucceeds(t *testing.T) {
	var pauses atomic.Int32
	const failedPauses = 2
	dir := driver.Dir{Run: t.TempDir()}
	events, err := os.Create(filepath.Join(dir.Run, eventsFile))
	if err != nil {
		t.Fatal(err)
	}
	defer events.Close()
	fmt.Fprint(events, `{"source": "vm", "event": "pausing"}`+"\n\n")

	routes := http.NewServeMux()
	routes.HandleFunc("/api/v1/vm.info", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"state": "Running"}`) })
	routes.HandleFunc("/api/v1/vm.pause", func(w http.ResponseWriter, _ *http.Request) {
		if pauses.Add(1) <= failedPauses {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		fmt.Fprint(events, `{"source": "vm", "event": "paused"}`+"\n\n")
	})

	listener, err := net.Listen("unix", filepath.Join(dir.Run, driver.APISocket))
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	go func() { _ = http.Serve(listener, routes) }()

	api := newAPI(dir, slog.Default())
	for range 5 {
		api.Poll(t.Context())
	}
	if got := pauses.Load(); got != failedPauses+1 {
		t.Errorf("the hypervisor has got %d pauses, want %d", got, failedPauses+1)
	}
}

func TestPowerOffDuringPassIsNoCrash(t *testing.T) {
	const console = "  1: Error shutting down VMM\n  2: VM is currently migrating and can't be modified\n"
	exit := newAPI(driver.Dir{Run: t.TempDir()}, slog.Default()).ExplainExit(shim.Exit{Code: 1}, true, console)
	if exit.Reason != vocab.Exited || exit.Code != 0 {
		t.Errorf("the exit is %+v, want %s with the code 0", exit, vocab.Exited)
	}
}
