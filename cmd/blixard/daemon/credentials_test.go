package daemon

import (
	"testing"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestEvictedServerEndorsesNoNewKey(t *testing.T) {
	stored := []*logv1.Node{{Key: "honest"}, {Key: "evicted"}}
	for _, c := range []struct {
		signers []string
		kept    int
	}{
		{[]string{"honest"}, 1},
		{[]string{"evicted", "honest"}, 0}, // the evicted server still has its own endorsement
		{[]string{"second key", "evicted", "honest"}, 1},
	} {
		sender := core.Sender{Key: "new key"}
		for _, signer := range c.signers {
			sender.Endorsements = append(sender.Endorsements, core.Endorsement{Signer: signer})
		}
		if got := trustedEndorsements(sender, stored, func(key string) bool { return key == "evicted" }); len(got) != c.kept {
			t.Errorf("%q: kept %v", c.signers, got)
		}
	}
}
