package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestMemoryDescribesDifferenceFromSpec(t *testing.T) {
	started := "500 MiB, as at its start"
	ballooned := "400 of the 500 MiB that it was started with; the balloon holds the rest, which stays reserved until the next start"
	for _, c := range []struct {
		spec, booted, has uint64
		message, want     string
	}{
		{500, 0, 0, "", ""},
		{500, 500, 500, "", ""},
		{400, 500, 400, "old", ballooned},
		{300, 500, 500, "", clauses(started, "the target is 300 MiB, and the guest has been asked")},
		{500, 500, 0, "", ""},
		{300, 500, 0, "", clauses(started, "the target is 300 MiB, and the guest has been asked")},
		{500, 500, 0, "busy", clauses(started, "the target is 500 MiB, but busy")},
		{300, 500, 400, "busy\nmore", clauses(ballooned, "the target is 300 MiB, but busy")},
		{600, 500, 500, "old", clauses(started, "the next start gives the guest 600 MiB, including the memory for its kernel")},
		{600, 500, 400, "", clauses(ballooned, "the target is 500 MiB, and the guest has been asked", "the next start gives the guest 600 MiB, including the memory for its kernel")},
		{600, 500, 400, "busy", clauses(ballooned, "the target is 500 MiB, but busy", "the next start gives the guest 600 MiB, including the memory for its kernel")},
	} {
		vm := &logv1.VM{Spec: &blixardv1.VMSpec{MemoryBytes: c.spec * blixardv1.MiB}, Status: &logv1.VMStatus{BootedMemoryMib: c.booted, MemoryMib: c.has, MemoryMessage: c.message}}
		wantEqual(t, record.DescribeMemory(vm), text.Sentence(c.want))
	}
}

func TestExplainNamesPendingResize(t *testing.T) {
	base := webScene(t, statelessSpec())
	placed := placedOnEmptiest("ant")
	memory := "the VM runs with 300 MiB of memory and without a balloon, so the new size of 512 MiB takes effect at the next start"
	vcpus := "the number of vCPUs changes from 3 to 1 at the next start"
	balloon := "memory: 200 of the 300 MiB that it was started with; the balloon holds the rest, which stays reserved until the next start"
	for _, c := range []struct {
		spec, seen fields
		want       string
	}{
		{fields{"MemoryBytes": 0}, nil, clauses(placed, memory)},
		{fields{"Vcpus": 0}, fields{"Phase": vmPaused}, clauses(placed, vcpus)},
		{fields{"Vcpus": 0}, fields{"Phase": vmStopped}, placed},
		{fields{"Vcpus": 0}, fields{"SpecGeneration": 0}, placed},
		{fields{"MemoryBytes": 200 << 20, "Vcpus": 1}, fields{"BootedMemoryMib": 300, "MemoryMib": 200}, clauses(placed, balloon, vcpus)},
		{fields{"MemoryBytes": 200 << 20}, fields{"BootedMemoryMib": 300, "MemoryMib": 200, "SpecGeneration": 2}, clauses(placed, balloon)},
	} {
		s := base.fork()
		s.accept(updateCmd("web", statelessSpec(c.spec)))
		s.observe("web", fields{"SpecGeneration": 1}, c.seen)
		s.wantSummary("web", c.want)
	}
}

func TestDefaultSizeIsNoResize(t *testing.T) {
	spec := statelessSpec(fields{"Vcpus": 0, "MemoryBytes": 0})
	s := webScene(t, spec)
	s.accept(updateCmd("web", edited(spec, fields{"Priority": 2})))
	s.wantSummary("web", placedOnEmptiest("ant"))
}

func TestOnlyResizedImageMigratesWithOlderSpec(t *testing.T) {
	for _, c := range []struct {
		name           string
		spec           *blixardv1.VMSpec
		change         fields
		restart, moves bool
	}{
		{name: "a resized image moves", spec: statelessSpec(), change: fields{"Vcpus": 0, "MemoryBytes": 0}, moves: true},
		{name: "a resized image that awaits its restart stays", spec: statelessSpec(), change: fields{"Vcpus": 2}, restart: true},
		{name: "an image with another priority stays", spec: statelessSpec(), change: fields{"Priority": 2}},
		{name: "a resized Nix system stays", spec: systemSpec(), change: fields{"Vcpus": 2}},
		{
			name:   "an image with other aliases moves",
			spec:   statelessSpec(fields{"Interfaces": []*blixardv1.Interface{{}}}),
			change: fields{"Interfaces": []*blixardv1.Interface{{Aliases: []string{"www"}}}},
			moves:  true,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := webScene(t, edited(c.spec, fields{"Vcpus": 5}))
			running := s.accept(updateCmd("web", c.spec)).GetVm().Spec
			s.accept(&logv1.UpdateVMOp{Name: "web", Spec: edited(c.spec, c.change), Restart: c.restart})
			s.observe("web", fields{"SpecGeneration": 2})
			if !c.moves {
				s.refuse(&logv1.MigrateVMOp{Name: "web"}, codePrecondition, text.CannotMove, "web", " live", text.RunsOlderSpec.With(), text.RestartFirst.With("web"))
				return
			}

			s.accept(&logv1.MigrateVMOp{Name: "web"})
			wantFields(t, s.assigned("bee", "web"), fields{"Spec": running, "SpecGeneration": 2})
			wantFields(t, s.assigned("ant", "web"), fields{"SpecGeneration": 3})
		})
	}
}
