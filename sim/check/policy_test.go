package check

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A restart is valid under the policy of any spec that the host may have received, and no other.
func TestPolicyConsidersLaterSpecs(t *testing.T) {
	const (
		never  = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
		always = blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
		onFail = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	)
	ck := policyChecker{policies: map[string][]policyRecord{}}
	for i, p := range []blixardv1.RestartPolicy{never, never, always, always, never, onFail} {
		ck.recordPolicy(&logv1.VM{Uid: "a", SpecGeneration: uint32(i + 1), Spec: &blixardv1.VMSpec{RestartPolicy: p}})
	}
	for _, c := range []struct {
		since      uint32
		good, want bool
	}{
		{1, true, true}, {3, true, true}, {4, true, true}, // generation 4 has the policy of 3
		{5, true, false}, {6, true, false}, {5, false, true}, {6, false, true},
	} {
		if got := ck.anyPolicyRestarts("a", c.since, c.good); got != c.want {
			t.Errorf("since spec %d, ended well %t: %t", c.since, c.good, got)
		}
	}
	if ck.anyPolicyRestarts("b", 0, false) {
		t.Error("nobody has wanted b")
	}
}
