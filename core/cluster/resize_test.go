package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestMemoryDescribesDifferenceFromSpec(t *testing.T) {
	started, ballooned := text.MemoryAsStarted.With(500), text.MemoryBallooned.With(400, 500)
	for _, c := range []struct {
		spec, booted, has uint64
		message, want     string
	}{
		{500, 0, 0, "", ""},
		{500, 500, 500, "", ""},
		{400, 500, 400, "old", ballooned},
		{300, 500, 500, "", clauses(started, text.MemoryTargetPending.With(300))},
		{500, 500, 0, "", clauses(started, text.MemoryTargetPending.With(500))},
		{300, 500, 400, "busy\nmore", clauses(ballooned, text.MemoryTargetBut.With(300, "busy"))},
		{600, 500, 500, "old", clauses(started, text.MemoryAtNextStart.With(600))},
		{600, 500, 400, "", clauses(ballooned, text.MemoryTargetPending.With(500), text.MemoryAtNextStart.With(600))},
		{600, 500, 400, "busy", clauses(ballooned, text.MemoryTargetBut.With(500, "busy"), text.MemoryAtNextStart.With(600))},
	} {
		vm := &logv1.VM{Spec: &logv1.VMSpec{MemoryMib: c.spec}, Status: &logv1.VMStatus{BootedMemoryMib: c.booted, MemoryMib: c.has, MemoryMessage: c.message}}
		wantEqual(t, record.DescribeMemory(vm), text.Sentence(c.want))
	}
}

func TestExplainNamesPendingResize(t *testing.T) {
	base := webScene(t, statelessSpec())
	placed := text.PlacedMostFree.With("ant", base.VM("web").Placement.Incarnation.Index)
	memory, vcpus := text.MemoryNoBalloon.With(300, 512), text.VCPUsAtNextStart.With(3, 1)
	balloon := text.MemoryIs.With(text.MemoryBallooned.With(200, 300))
	for _, c := range []struct {
		spec, seen fields
		want       string
	}{
		{fields{"MemoryMib": 0}, nil, clauses(placed, memory)},
		{fields{"Vcpus": 0}, fields{"Phase": vmPaused}, clauses(placed, vcpus)},
		{fields{"Vcpus": 0}, fields{"Phase": vmStopped}, placed},
		{fields{"Vcpus": 0}, fields{"SpecGeneration": 0}, placed},
		{fields{"MemoryMib": 200, "Vcpus": 1}, fields{"BootedMemoryMib": 300, "MemoryMib": 200}, clauses(placed, balloon, vcpus)},
		{fields{"MemoryMib": 200}, fields{"BootedMemoryMib": 300, "MemoryMib": 200, "SpecGeneration": 2}, clauses(placed, balloon)},
	} {
		s := base.fork()
		s.accept(updateCmd("web", statelessSpec(c.spec)))
		s.observe("web", fields{"SpecGeneration": 1}, c.seen)
		s.wantSummary("web", c.want)
	}
}

func TestDefaultSizeIsNoResize(t *testing.T) {
	spec := statelessSpec(fields{"Vcpus": 0, "MemoryMib": 0})
	s := webScene(t, spec)
	s.accept(updateCmd("web", edited(spec, fields{"Priority": 2})))
	s.wantSummary("web", text.PlacedMostFree.With("ant", s.VM("web").Placement.Incarnation.Index))
}

func TestOnlyResizedImageMigratesWithOlderSpec(t *testing.T) {
	for _, c := range []struct {
		spec           *logv1.VMSpec
		change         fields
		restart, moves bool
	}{
		{statelessSpec(), fields{"Vcpus": 0, "MemoryMib": 0}, false, true},
		{statelessSpec(), fields{"Vcpus": 2}, true, false},
		{statelessSpec(), fields{"Priority": 2}, false, false},
		{systemSpec(), fields{"Vcpus": 2}, false, false},
		{statelessSpec(fields{"Networks": []*logv1.Interface{{}}}), fields{"Networks": []*logv1.Interface{{Aliases: []string{"www"}}}}, false, true},
	} {
		s := webScene(t, edited(c.spec, fields{"Vcpus": 5}))
		running := s.accept(updateCmd("web", c.spec)).GetVm().Spec
		s.accept(&logv1.UpdateVMOp{Name: "web", Spec: edited(c.spec, c.change), Restart: c.restart})
		s.observe("web", fields{"SpecGeneration": 2})
		if !c.moves {
			s.refuse(&logv1.MigrateVMOp{Name: "web"}, codePrecondition, text.CannotMove, "web", " live", text.RunsOlderSpec.With(), text.RestartFirst.With("web"))
			continue
		}
		s.accept(&logv1.MigrateVMOp{Name: "web"})
		wantFields(t, s.assigned("bee", "web"), fields{"Spec": running, "SpecGeneration": 2})
		wantFields(t, s.assigned("ant", "web"), fields{"SpecGeneration": 3})
	}
}
