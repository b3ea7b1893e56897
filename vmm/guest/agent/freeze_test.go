package agent

import (
	"context"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// fakeFreezer has the context of the newest freeze.
type fakeFreezer struct{ frozen context.Context }

func (*fakeFreezer) Sync() {}

func (f *fakeFreezer) Freeze(ctx context.Context) error {
	f.frozen = ctx
	return nil
}

func TestFileSystemsAreAlwaysThawed(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*Client)
		frozen    bool // after meanwhile
		err       string
	}{
		"in time":   {func(*Client) { time.Sleep(9 * time.Second) }, true, ""},
		"slow host": {func(*Client) { time.Sleep(10 * time.Second) }, false, "has thawed the file systems after 10s"},
		"lost host": {(*Client).Close, false, ErrClosed.Error()},
	} {
		synctest.Test(t, func(t *testing.T) {
			host, guest := net.Pipe()
			f := new(fakeFreezer)
			go (&Server{Freezer: f}).Serve(guest)
			client := NewClient(host)
			defer client.Close()
			err := client.WhileFrozen(t.Context(), func() error {
				c.meanwhile(client)
				synctest.Wait()
				if (f.frozen.Err() == nil) != c.frozen {
					t.Errorf("%s: the freeze has the state %v", name, f.frozen.Err())
				}
				return nil
			})
			if (err == nil) != (c.err == "") || (err != nil && !strings.Contains(err.Error(), c.err)) || f.frozen.Err() == nil {
				t.Errorf("%s: got %v, want %q; the freeze has the state %v", name, err, c.err, f.frozen.Err())
			}
		})
	}
}
