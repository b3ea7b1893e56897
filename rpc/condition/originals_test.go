package condition

import (
	"context"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

func TestErrorOfAHostMakesItsBlocksIneffective(t *testing.T) {
	const present = cluster.BlockingClusterVersion
	unreadable := apierr.FailedPrecondition("read blocked/mail: input/output error", "")
	for name, c := range map[string]struct {
		version    uint32
		err        error
		isReported bool
	}{
		"an unreadable file":  {present, unreadable, true},
		"an unreachable host": {present, apierr.Unavailable("can't reach the host", ""), false},
		"a server that stops": {present, context.Canceled, false},
		"an older host":       {present - 1, apierr.FailedPrecondition("unknown call", ""), false},
	} {
		last := []*blixardv1.BlockedService{{Service: "microvm@mail", Active: "it runs"}}
		wanted := []*blixardv1.BlockedService{{Service: "microvm@mail"}}
		got := stateAfterError(&logv1.Node{MaxClusterVersion: c.version}, last, wanted, c.err)
		if len(got) != 1 || got[0].Active != "it runs" || strings.Contains(got[0].Ineffective, c.err.Error()) != c.isReported {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
