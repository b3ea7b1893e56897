package rehearse

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// crowdedScene returns three hosts with all VMs running on n1. The part of a name before a dash is its service.
func crowdedScene(t *testing.T, names []string, edits ...func(*blixardv1.VMSpec)) *scene {
	s := newScene(t, 8192, 8192, 8192)
	s.cordon(true, "n2", "n3")
	for _, name := range names {
		joinService := func(spec *blixardv1.VMSpec) { spec.Service, _, _ = strings.Cut(name, "-") }
		s.create(name, 256, append(edits, joinService)...)
	}

	s.cordon(false, "n2", "n3")
	if repairs := s.state.DueRepairs(0); repairs != nil {
		s.must(&logv1.Command{Op: &logv1.Command_RepairCopies{RepairCopies: repairs}})
	}
	for _, name := range names {
		s.state.AssumeDone(name)
	}
	return s
}

func TestSpreadComesToRestAfterOneRound(t *testing.T) {
	unchanged := func(*blixardv1.VMSpec) {}
	withCopies := func(spec *blixardv1.VMSpec) {
		withDisk(spec)
		spec.Copies = 2
	}
	pinned := func(spec *blixardv1.VMSpec) { spec.Require = map[string]string{"host": "n1"} }

	for name, c := range map[string]struct {
		vms, fixed, want string
		edit             func(*blixardv1.VMSpec)
	}{
		"replicas come first":         {vms: "db proxy web-1 web-2 web-3", edit: unchanged, want: "web-3>n2 web-2>n3 proxy>n2"},
		"a single VM stays":           {vms: "db", edit: unchanged},
		"a fixed VM stays":            {vms: "web-1 web-2", fixed: "web-2", edit: unchanged, want: "web-1>n2"},
		"data with one copy stay":     {vms: "db-1 db-2", edit: withDisk},
		"a VM follows its copy":       {vms: "db wiki", edit: withCopies, want: "wiki>n3"},
		"only a suitable host counts": {vms: "web-1 web-2", edit: pinned},
	} {
		t.Run(name, func(t *testing.T) {
			group := strings.Fields(c.vms)
			s := crowdedScene(t, group, c.edit)

			var got []string
			for _, move := range s.Spread(group, strings.Fields(c.fixed)) {
				got = append(got, move.Name+">"+s.state.VM(move.Name).Placement.Node)
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("got the moves %v, want %s", got, c.want)
			}
			if again := s.Spread(group, nil); len(again) > 0 {
				t.Errorf("a second round has the moves %v", again)
			}
		})
	}
}
