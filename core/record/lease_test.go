package record

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestShortLeaseIsLongerWhereItsEndCostsMore(t *testing.T) {
	freezes := &logv1.HostFacts{Freezes: true}
	kill := &blixardv1.VMSpec{OnLeaseEnd: blixardv1.OnLeaseEnd_ON_LEASE_END_KILL}
	ownLease := &blixardv1.VMSpec{Lease: blixardv1.Milliseconds(3_000)}
	cases := map[string]struct {
		spec *blixardv1.VMSpec
		host *logv1.HostFacts
		want uint32
	}{
		"the VM is suspended":      {&blixardv1.VMSpec{}, freezes, 4_000},
		"the host can't freeze":    {&blixardv1.VMSpec{}, &logv1.HostFacts{}, 15_000},
		"the VM asks to be killed": {kill, freezes, 15_000},
		"the spec has a lease":     {ownLease, &logv1.HostFacts{}, 3_000},
		"the host restarts":        {ownLease, &logv1.HostFacts{Restarting: true}, 30_000},
	}
	for name, c := range cases {
		if got := ShortLeaseMs(DefaultSettings(), c.spec, c.host); got != c.want {
			t.Errorf("%s: got %d ms, want %d ms", name, got, c.want)
		}
	}
}

func TestRenewalAndKillTimeFollowTheLeaseUnlessChosen(t *testing.T) {
	steps := []struct {
		name            string
		change          *logv1.Settings
		renewMs, killMs uint32
	}{
		{"the cautious lease", &logv1.Settings{LeaseMs: 15_000}, 3_000, 5_000},
		{"back to the default", &logv1.Settings{LeaseMs: 4_000}, 800, 1_000},
		{"a kill time of the operator", &logv1.Settings{KillMs: 20_000}, 800, 20_000},
		{"which stays", &logv1.Settings{LeaseMs: 10_000}, 2_000, 20_000},
	}

	settings := DefaultSettings()
	for _, step := range steps {
		var err error
		settings, err = MergeSettings(settings, step.change)
		if err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		if settings.RenewMs != step.renewMs || settings.KillMs != step.killMs {
			t.Errorf("%s: got %v", step.name, settings)
		}
	}
}
