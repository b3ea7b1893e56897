package runner

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm/shim"
)

func TestRestartedHostReportsLeasePages(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.extendLease(20_000, 30*time.Second)
	b.extendLease(60_000, 40*time.Second)
	for end := time.Now().Add(waitTimeout); ; time.Sleep(time.Millisecond) {
		if files, _ := filepath.Glob(filepath.Join(b.h.paths.leasesDir(), "*.lease")); len(files) == 2 {
			break
		} else if time.Now().After(end) {
			t.Fatalf("pages: %v", files)
		}
	}
	b.h.Close()
	junk := filepath.Join(b.h.paths.leasesDir(), "junk.lease")
	if err := os.WriteFile(junk, []byte("no page"), 0o600); err != nil {
		t.Fatal(err)
	}
	b.openHost()
	o := b.awaitObserved("inventory", func(o core.Observed) bool { return o.Inventory })
	found := map[uint64]shim.Page{}
	for _, p := range o.Pages {
		found[p.Lease/1e6] = p
	}
	if len(o.Pages) != 2 || found[20_000].Host != b.hostEpoch() || found[60_000].Deadline <= found[20_000].Deadline {
		t.Errorf("found %+v", o.Pages)
	}
}
