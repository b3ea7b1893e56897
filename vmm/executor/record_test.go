package executor

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The file of 0.1.0 has each key that package vmrecord has taken over.
func TestRecordKeepsItsKeys(t *testing.T) {
	const stored = `{"version":1,"instance":{"uid":"1-1","generation":1,"index":7,"attempt":2},"runGeneration":3,"hypervisor":1,
		"specGeneration":4,"lease":{"lease":3,"ms":15000,"epoch":5,"page":"/a"},"kernel":"k","next":{"lease":1},"pendingMs":6,
		"incoming":true,"offered":8,"handedOver":9,"pausedMs":10,"from":11,"restoring":12,"restored":13,"restarts":14,
		"stopGraceMs":15,"secretsDue":true,"resumed":true,"shutdown":true,"stopped":true,"killedAfterMs":16,
		"exit":{"Code":1,"Reason":"Exited","Message":"m"},"boot":"b","neverRan":true}`
	var rec record
	if err := json.Unmarshal([]byte(stored), &rec); err != nil {
		t.Fatal(err)
	}
	written, err := json.Marshal(rec)
	if err != nil {
		t.Fatal(err)
	}

	var got, want map[string]any
	if err := errors.Join(json.Unmarshal(written, &got), json.Unmarshal([]byte(stored), &want)); err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the record is written as %s", written)
	}
}

func TestRunDirectoriesLeaveRoomForSockets(t *testing.T) {
	l := newLayout(&Config{ClusterID: strings.Repeat("c", 500), HostID: strings.Repeat("h", 500), RunRoot: "/run/user/4294967295/blixard"})
	path, err := vmdir.SocketPath(l.runOf(strings.Repeat("u", 128)))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{driver.QMPSocket, driver.ConsoleSocket, driver.AgentSocket} {
		if len(name) > len(vmdir.Socket) {
			t.Errorf("%s is longer than what was checked: %s", name, path)
		}
	}
	a := hostfs.ShortHash(12, "ab", "c")
	b := hostfs.ShortHash(12, "a", "bc")
	if a == b {
		t.Error("two identities have one run directory")
	}
	l = newLayout(&Config{RunRoot: "/" + strings.Repeat("r", 80)})
	if err := l.createDirs("boot"); err == nil || !strings.Contains(err.Error(), "too long") {
		t.Error(err)
	}
}
