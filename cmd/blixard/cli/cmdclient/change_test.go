package cmdclient

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// openOffline returns a client that the test must not use for calls.
func openOffline(t *testing.T, flags Flags) *Client {
	t.Helper()
	t.Setenv("BLIXARD_CONTEXT_DIR", t.TempDir())
	t.Setenv("BLIXARD_TOKEN", "")
	flags.Server = []string{"127.0.0.1:1"}
	cli, err := Open(t.Context(), &flags, &output.Terminal{Out: io.Discard, Err: io.Discard, Format: output.FormatTable}, Demand{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cli.Close)
	return cli
}

func TestExitCodeOfSeveralNames(t *testing.T) {
	for names, want := range map[string]int{"a b": 0, "missing": failure.ExitNotFound, "missing b": failure.ExitPartial, "missing missing": failure.ExitNotFound} {
		cli := openOffline(t, Flags{})
		err := cli.ForEachName(strings.Fields(names), func(name string) error {
			if name == "missing" {
				return &failure.Failure{Code: failure.ExitNotFound, What: name}
			}
			return nil
		})
		if got := cli.PrintError(err, ""); got != want {
			t.Errorf("%s: exit code %d, want %d", names, got, want)
		}
	}
}

func TestWaitContinuesWithoutLeader(t *testing.T) {
	cli := openOffline(t, Flags{})
	polls := 0
	w := NewWait("create web", "", func() (int, error) {
		polls++
		if polls == 1 {
			return 0, connect.NewError(connect.CodeUnavailable, errors.New("no leader"))
		}
		return polls, nil
	}, func(n int) (string, bool, error) { return "starting", n == 3, nil })
	if last, err := w.Await(cli); last != 3 || err != nil {
		t.Errorf("got %d, %v", last, err)
	}
}

func TestTimedOutChangeReportsStateAndRequest(t *testing.T) {
	limit := 50 * time.Millisecond
	cli := openOffline(t, Flags{Wait: true, Timeout: &limit, RequestID: "7-a"})
	cli.ExtendTimeout(time.Hour) // must not override --timeout
	err := cli.ChangeAll([]string{"web"}, nil, func(_, name string) (*Change, error) {
		w := NewWait("create "+name, "blixard vm get web", func() (int, error) { return 0, nil },
			func(int) (string, bool, error) { return "starting", false, nil })
		return w.Change(func(bool) output.Result { return output.Result{} }), nil
	})
	if f := failure.AsFailure(err); f.Code != failure.ExitTimeout || f.Why != "last seen: starting" || failure.RequestID(err) != "7-a" {
		t.Errorf("got %+v", f)
	}
}
