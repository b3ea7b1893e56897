package rollout

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/rehearse"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func flakeWithData() *Service {
	db := flakeWithConfig("db", &blixardv1.MicrovmConfig{Volumes: []*blixardv1.MicrovmVolume{{Image: "var.img", SizeBytes: 1 << 30}}})
	db.WithoutPreStart = true
	return db
}

func withModule(module *blixardv1.NixosModule) func(*Service) {
	return func(s *Service) {
		s.Spec.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{
			Disks:   []*blixardv1.NixosDisk{{MountPoint: "/", SizeBytes: 1 << 30}},
			Modules: []*blixardv1.NixosModule{module},
		}}
	}
}

func TestNewNixOSVMGetsCopiesByDefault(t *testing.T) {
	for name, test := range map[string]struct {
		hosts   int
		change  func(*Service)
		options Options
		copies  uint32
		note    string
	}{
		"three machines":            {hosts: 3, copies: 2},
		"two machines":              {hosts: 2},
		"the flake asks for one":    {hosts: 3, change: func(s *Service) { s.Spec.Copies = 1 }, copies: 1},
		"the flag asks for one":     {hosts: 3, options: Options{CopyCount: 1}, copies: 1},
		"the VM waits for its host": {hosts: 3, change: func(s *Service) { s.Spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT }},
		"no data":                   {hosts: 3, change: func(s *Service) { s.Spec.GetFlake().Config = &blixardv1.MicrovmConfig{Stateless: true} }},
		"a preStart":                {hosts: 3, change: func(s *Service) { s.WithoutPreStart = false }, note: "microvm.preStart"},
		"a preStart and the flag":   {hosts: 3, change: func(s *Service) { s.WithoutPreStart = false }, options: Options{CopyCount: 2}, copies: 2},
		"a take-over": {
			hosts: 3, note: "a take-over",
			change: func(s *Service) { s.TakeOver = &blixardv1.TakeOver{Node: "n1", Directory: "/var/lib/microvms/db"} },
		},
		"an import": {
			hosts: 3, note: "its imports",
			change: func(s *Service) {
				s.Spec.GetFlake().Imports = []*blixardv1.ImportedPath{{Path: "/srv/var", Image: "var.img"}}
			},
		},
		"a spec with a profile": {
			hosts: 3, copies: 2,
			change: withModule(&blixardv1.NixosModule{Source: &blixardv1.NixosModule_FlakePart{FlakePart: "database"}}),
		},
		"a spec with a preStart": {
			hosts: 3, note: "may set microvm.preStart",
			change: withModule(&blixardv1.NixosModule{Source: &blixardv1.NixosModule_Inline{Inline: `{ microvm.preStart = "rm root.img"; }`}}),
		},
	} {
		t.Run(name, func(t *testing.T) {
			db := flakeWithData()
			if test.change != nil {
				test.change(db)
			}

			p := newFake(t, test.hosts).plan(&Project{Services: []*Service{db}}, test.options)

			notes := strings.Join(p.Notes, "\n")
			explains := strings.Contains(notes, "db keeps its data on one host, because ")
			if copies := p.Changes()[0].Spec.Copies; copies != test.copies || explains != (test.note != "") || !strings.Contains(notes, test.note) {
				t.Errorf("the VM gets %d copies, with the notes %q", copies, notes)
			}
		})
	}
}

func TestDeployedNixOSVMKeepsItsNumberOfCopies(t *testing.T) {
	for _, hostsAtFirst := range []int{1, 3} {
		c := newFake(t, hostsAtFirst)
		project := &Project{Services: []*Service{flakeWithData()}}
		c.rollOut(project, Options{}, breakage{})
		before := c.VMs[0].Spec.Copies
		c.Nodes = newFake(t, 3).Nodes

		project.Services[0].Spec.GetFlake().StorePath += "-next"
		project.Services[0].WithoutPreStart = hostsAtFirst == 1

		if copies := c.plan(project, Options{}).Changes()[0].Spec.Copies; copies != before {
			t.Errorf("a VM from a cluster of %d had %d copies, and gets %d", hostsAtFirst, before, copies)
		}
	}
}

func TestRejectedDefaultCopiesAreDropped(t *testing.T) {
	for why, test := range map[string]struct {
		outcome *blixardv1.VMOutcome
		loss    rehearse.Reason
	}{
		"a device":      {outcome: &blixardv1.VMOutcome{Refusal: &blixardv1.Error{Message: "a device"}}},
		"lacks FUSE":    {outcome: &blixardv1.VMOutcome{NoHostReason: "n1 lacks FUSE"}},
		"no other host": {outcome: &blixardv1.VMOutcome{Node: "n1"}, loss: rehearse.NoInSyncCopy},
	} {
		t.Run(why, func(t *testing.T) {
			c := newFake(t, 3)
			project := &Project{Services: []*Service{flakeWithData()}}
			first := c.plan(project, Options{})
			err := first.Rehearse(func(*blixardv1.PlanVMsRequest) (*blixardv1.PlanVMsResponse, error) {
				return &blixardv1.PlanVMsResponse{
					Outcomes:   []*blixardv1.VMOutcome{test.outcome},
					HostLosses: []*blixardv1.HostLossForecast{{Vm: "db", Reason: string(test.loss)}},
				}, nil
			})
			if err != nil {
				t.Fatal(err)
			}

			second := c.plan(project, Options{RejectedCopies: first.RejectedCopies})

			if notes := strings.Join(second.Notes, "\n"); second.Changes()[0].Spec.Copies != 0 || !strings.Contains(notes, why) {
				t.Errorf("the VM gets %d copies, with the notes %q", second.Changes()[0].Spec.Copies, notes)
			}
		})
	}
}
