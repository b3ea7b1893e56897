package restore

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// 'volume check --repair' copies a disk within the session, so the copy lacks what the guest writes later.
func TestDiskIsNotReplacedIfItsVMWasStartedDuringTheSession(t *testing.T) {
	s := newScene(t)
	s.addVM("db", withDisk)
	s.do(`session_op {}`)
	req := &blixardv1.RestoreDiskRequest{Target: "db/data", Session: s.state.Revision()}
	orphan := &blixardv1.OrphanedDisk{Node: "n1", Format: blixardv1.VolumeFormat_VOLUME_FORMAT_RAW}

	planned, err := newDiskPlan(s.state.Fork(), orphan, req)
	if err != nil {
		t.Fatal(err)
	}

	s.do(`request_id: "%d-%032[1]d" power { name: "db" run: true }`, s.state.Revision())
	s.do(`request_id: "%d-%032[1]d" power { name: "db" }`, s.state.Revision())
	if _, err := newDiskPlan(s.state.Fork(), orphan, req); err == nil || !strings.Contains(err.Error(), "was started or changed") {
		t.Errorf("a later plan has the error %v", err)
	}
	if planned.checkOwnerUnchanged(s.state) == nil {
		t.Error("the earlier plan may continue")
	}
}
