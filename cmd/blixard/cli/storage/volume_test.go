package storage

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestVolumeIsReadyWhenItsHostHasNothingToDo(t *testing.T) {
	const ready = blixardv1.VolumePhase_VOLUME_PHASE_READY
	for name, c := range map[string]struct {
		status       *blixardv1.VolumeStatus
		done, failed bool
	}{
		"grown":          {status: &blixardv1.VolumeStatus{Phase: ready, SizeBytes: 2}, done: true},
		"growing":        {status: &blixardv1.VolumeStatus{Phase: ready, SizeBytes: 1}},
		"in use":         {status: &blixardv1.VolumeStatus{Phase: ready, SizeBytes: 1, Users: []*blixardv1.VolumeUser{{Vm: "web"}}}, done: true},
		"without a host": {status: &blixardv1.VolumeStatus{Phase: blixardv1.VolumePhase_VOLUME_PHASE_WAITING}, done: true},
		"lost":           {status: &blixardv1.VolumeStatus{Phase: blixardv1.VolumePhase_VOLUME_PHASE_LOST}, failed: true},
		"deleted":        {failed: true},
	} {
		done, err := volumeReady(&blixardv1.Volume{Spec: &blixardv1.VolumeSpec{SizeBytes: 2}, Status: c.status})
		if done != c.done || (err != nil) != c.failed {
			t.Errorf("%s: got %t, %v", name, done, err)
		}
	}
}
