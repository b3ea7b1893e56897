package bootspec

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestGuestGetsAdviceOnlyForItsOwnDisks(t *testing.T) {
	spec := &blixardv1.VMSpec{Volumes: []*blixardv1.VolumeMount{{Volume: "data"}}}
	for name, c := range map[string]struct {
		fault advice.DiskFault
		want  string // the end of the advice
	}{
		"its volume":         {advice.DiskFault{Reason: advice.DiskDamaged, Volume: "data"}, "'blixard backup restore data'"},
		"its writable layer": {advice.DiskFault{Reason: advice.DiskDamaged}, "'blixard backup restore web'"},
		"a small volume":     {advice.DiskFault{Reason: advice.DiskTooSmall, Volume: "data"}, "create a larger one"},
		"another volume":     {advice.DiskFault{Reason: advice.DiskDamaged, Volume: "bank"}, ""},
		"an unknown reason":  {advice.DiskFault{Reason: "run this", Volume: "data"}, ""},
	} {
		got := RemedyFor(&c.fault, "web", spec).String()
		if !strings.HasSuffix(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
