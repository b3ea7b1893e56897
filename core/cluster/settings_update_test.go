package cluster

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

func settingsOp(change fields) *logv1.SetSettingsOp {
	return &logv1.SetSettingsOp{Settings: edited(&logv1.Settings{}, change)}
}

func TestSetSettingsChangesOnlyGivenValues(t *testing.T) {
	s := webScene(t, statelessSpec())
	wantProto(t, s.ignore(settingsOp(fields{"ClusterVersion": MaxClusterVersion})).GetSettings(), sceneSettings())
	for why, change := range map[string]fields{
		text.LeaseBelowRenewals.With("8.999s", "3s"): {"LeaseMs": 8999, "RenewMs": 3000},
		text.LongLeaseTooShort.With("15s", "15s"):    {"LongLeaseMs": 15_000},
	} {
		s.refuse(settingsOp(change), codeInvalid, text.SettingsInvalid, why)
	}
	change := fields{"LeaseMs": 21_000, "RenewMs": 7000}
	wantProto(t, s.accept(settingsOp(change)).GetSettings(), edited(sceneSettings(), change))
	s.wantEvents(event{"SettingsChanged", "", "", clauses(text.SettingChanged.With("renew", "7s", "3s"), text.SettingChanged.With("lease", "21s", "15s"))})
	s.wantVM("web", fields{"Placement.LeaseMs": 21_000})
}

func TestRenewalsMustFitIntoEveryLease(t *testing.T) {
	s := newScene(t)
	for i, want := range []string{"a", "a, b", "a, b, c", "a, b, c, d", "a, b, c, d, e", text.AndMore.With("a, b, c, d, e", 1)} {
		s.addVM(string(rune('a'+i)), statelessSpec(fields{"Lease": blixardv1.Milliseconds(12_000)}))
		s.refuse(settingsOp(fields{"RenewMs": 4001}), codePrecondition, text.LeasesTooShort, want, "4.001s")
	}
	s.accept(settingsOp(fields{"RenewMs": 4000}))
}

func TestOvercommitMustCoverPlacedVCPUs(t *testing.T) {
	s := webScene(t, statelessSpec(fields{"Vcpus": 20}))
	s.refuse(settingsOp(fields{"VcpuOvercommitMilli": 2490}), codePrecondition, text.OvercommitTooLow, "ant", "2.49")
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.accept(settingsOp(fields{"VcpuOvercommitMilli": 2500}))
	wantEqual(t, s.checkIndexes(), "")
	s.addVM("db", statelessSpec())
	s.wantHost("db", "")
	s.accept(settingsOp(fields{"VcpuOvercommitMilli": 3000}))
	s.wantHost("db", "ant")
	s.changeFacts("ant", fields{"Capacity.Vcpus": 2}) // an overloaded host prevents only a lower overcommit
	s.accept(settingsOp(fields{"KillMs": 6000}))
}

func TestDiskOvercommitReducesReservedDisk(t *testing.T) {
	s := newScene(t, "ant")
	spec := statelessSpec()
	image := spec.GetBoot()
	image.Initrd = aKernel
	image.Program = &blixardv1.Program{Argv: []string{"/bin/true"}}
	image.Disks[0].Name = "root"
	image.Disks = append(image.Disks, &blixardv1.Disk{Name: bootspec.WritableLayerDisk, SizeBytes: 600_000 << 20})
	s.addVM("web", spec)
	s.wantHost("web", "")
	s.accept(settingsOp(fields{"DiskOvercommitMilli": 20_000}))
	wantEqual(t, s.reservedMiB("ant"), 70+600_000/20)
}

func TestUnrelatedSettingDoesNotRetryPendingVMs(t *testing.T) {
	s := newScene(t, "ant")
	for i := range placePerEntry + 1 { // a retry would need a second entry
		s.addVM(fmt.Sprint("web", i), statelessSpec(onlyOn("bee")))
	}
	s.accept(settingsOp(fields{"KillMs": 6000}))
	wantEqual(t, s.Meta().PlaceMore, false)
}
