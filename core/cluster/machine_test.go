package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestNewBootWaitsForVMsOfEarlierMachine(t *testing.T) {
	base := webScene(t, statefulSpec())
	base.addVM("db", statefulSpec(onlyOn("ant")))
	base.fence("ant", epochFenced)
	confirm := "; " + text.ConfirmOffGivesLeases.With("ant")
	end := base.windowEndClause(base.NodeByName("ant"), true)
	other := text.OtherMachine.With()
	unproven := text.RebootedUnproven.With()
	until := func(why, vm string) string { return text.OldMachineUntilLease.With(why, vm, end, confirm) }
	never := func(why, vm string) string { return text.OldMachineNoLease.With(why, vm, confirm) }
	for _, c := range []struct {
		was, is   string
		web, db   logv1.LeaseClass
		state     logv1.EpochState
		onlyVoter bool
		want      string
	}{
		{"dmi:1", "dmi:1", leaseLong, leaseNone, epochFenced, false, ""},
		{"dmi:1", "dmi:2", leaseLong, leaseNone, epochOff, false, ""},
		{"dmi:1", "dmi:2", leaseShort, leaseShort, epochFenced, false, ""},
		{"dmi:1", "dmi:2", leaseLong, leaseShort, epochFenced, false, until(other, "web")},
		{"dmi:1", "", leaseShort, leaseLong, epochFenced, false, until(unproven, "db")},
		{"dmi:1", "dmi:2", leaseLong, leaseLong, epochFencedLong, false, ""},
		{"dmi:1", "dmi:2", leaseLong, leaseNone, epochFencedLong, false, never(other, "db")},
		{"", "dmi:2", leaseNone, leaseLong, epochFenced, false, never(unproven, "web")},
		{"", "", leaseNone, leaseNone, epochFenced, true, ""},
		{"", "", leaseNone, leaseLong, epochFenced, true, until(unproven, "db")},
		{"dmi:1", "dmi:2", leaseNone, leaseShort, epochFenced, true, until(other, "web")},
		{"dmi:1", "dmi:2", leaseNone, leaseNone, epochFencedLong, true, ""},
	} {
		s := base.fork()
		s.editVM("web", fields{"Placement.Lease": c.web})
		s.editVM("db", fields{"Placement.Lease": c.db})
		if c.onlyVoter {
			s.configure([]string{"ant"})
		}
		n := edited(s.NodeByName("ant"), fields{"Host.EpochState": c.state, "Host.Facts.MachineIds": strings.Fields(c.was)})
		wantEqual(t, s.MayNotBoot(n, "again", strings.Fields(c.is)), c.want)
		wantEqual(t, s.MayNotBoot(n, "boot-ant", strings.Fields(c.is)), "")
	}
}
