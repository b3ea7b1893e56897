package cluster

import (
	"fmt"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestWorkThatCannotProceedNeedsNoEntry(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("drained", statelessSpec())
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.addVM("waiting", statelessSpec())

	wantEqual(t, s.NeedsPlaceOp(), false)
	wantEqual(t, s.isReplanDue(), false)
}

func TestReplanTriesOnePageOfVMsAtATime(t *testing.T) {
	s := newScene(t, "ant")
	s.retention.PerEntry = 2
	for i := range 3 {
		s.addVM(fmt.Sprint("web", i), statelessSpec(onlyOn("bee")))
	}
	s.editVM("web2", onlySpecOn("ant"))
	hash := s.Hash()

	isNeeded, cursor := s.NeedsReplan(nil)
	wantEqual(t, isNeeded, false)

	isNeeded, cursor = s.NeedsReplan(cursor)
	wantEqual(t, isNeeded, true)
	wantEqual(t, len(cursor), 0)

	wantEqual(t, s.Hash(), hash)
	s.wantHost("web2", "")
}

func onlySpecOn(host string) fields { return fields{"Spec.Require": map[string]string{"host": host}} }

func TestReplanAdvancesADrainThatNothingHasWoken(t *testing.T) {
	s := webScene(t, statelessSpec(onlyOn("ant")))
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.editVM("web", onlySpecOn("bee"))
	s.meta.DrainMore = false

	s.replan()
	s.wantVM("web", fields{"Migration.To": "bee"})
}
