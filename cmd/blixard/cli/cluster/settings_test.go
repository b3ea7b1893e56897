package cluster

import (
	"testing"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// withLease returns the settings after 'cluster settings update --lease'.
func withLease(t *testing.T, old *logv1.Settings, lease time.Duration) *logv1.Settings {
	t.Helper()
	given, err := (&SettingsFlags{Lease: &lease}).ToSettings("set", resource.Settings(old))
	if err != nil {
		t.Fatal(err)
	}
	change, refusal := resource.SettingsRecord(given)
	if refusal != nil {
		t.Fatal(refusal)
	}
	next, err := record.MergeSettings(old, change)
	if err != nil {
		t.Fatal(err)
	}
	return next
}

func TestLeaseAloneSelectsAllTimes(t *testing.T) {
	cautious := withLease(t, record.DefaultSettings(), 15*time.Second)
	window := resource.Settings(cautious).FailoverDelay.AsDuration().Round(100 * time.Millisecond)
	if cautious.RenewMs != 3_000 || cautious.KillMs != 5_000 || window != 23_800*time.Millisecond {
		t.Errorf("the window is %s with %v", window, cautious)
	}
	if back := withLease(t, cautious, 4*time.Second); !logv1.Equal(back, record.DefaultSettings()) {
		t.Errorf("the default lease gives %v", back)
	}
}

func TestLeaseMustFitChosenRenewal(t *testing.T) {
	current := &blixardv1.Settings{Lease: blixardv1.Milliseconds(15_000), Renew: blixardv1.Milliseconds(2_000)}
	lease := 4 * time.Second
	if _, err := (&SettingsFlags{Lease: &lease}).ToSettings("set", current); err == nil {
		t.Error("a lease of two renewals was accepted")
	}
}
