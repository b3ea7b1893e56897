package rollout

import (
	"maps"
	"slices"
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
			hosts: 3, note: "microvm.preStart",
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

		p := c.plan(project, Options{})
		if copies := p.Changes()[0].Spec.Copies; copies != before {
			t.Errorf("a VM from a cluster of %d had %d copies, and gets %d", hostsAtFirst, before, copies)
		}
		if warns := strings.Contains(strings.Join(p.Notes, " "), "db keeps its copies, but"); warns != (before > 1) {
			t.Errorf("a VM with %d copies has gained a preStart, and the notes are %q", before, p.Notes)
		}
	}
}

// planUntilAccepted plans as deploy.Plan does. The cluster's answer for each VM depends on which VMs have copies.
func planUntilAccepted(t *testing.T, services []*Service, answer func(vm string, hasCopies map[string]bool) (*blixardv1.VMOutcome, rehearse.Reason)) *Plan {
	t.Helper()
	c := newFake(t, 3)
	options := Options{RejectedCopies: map[string]string{}}
	for range len(services) + 1 {
		p := c.plan(&Project{Services: services}, options)
		err := p.Rehearse(func(req *blixardv1.PlanVMsRequest) (*blixardv1.PlanVMsResponse, error) {
			hasCopies := map[string]bool{}
			for _, change := range req.Changes {
				hasCopies[change.GetCreate().GetName()] = change.GetCreate().GetSpec().GetCopies() > 1
			}

			resp := &blixardv1.PlanVMsResponse{}
			for _, change := range req.Changes {
				outcome, loss := answer(change.GetCreate().GetName(), hasCopies)
				resp.Outcomes = append(resp.Outcomes, outcome)
				resp.HostLosses = append(resp.HostLosses, &blixardv1.HostLossForecast{Vm: change.GetCreate().GetName(), Reason: string(loss)})
			}
			return resp, nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if len(p.RejectedCopies) == 0 {
			return p
		}
		maps.Copy(options.RejectedCopies, p.RejectedCopies)
	}
	t.Fatal("the planning does not end")
	return nil
}

func TestDefaultCopiesNeverStopADeploy(t *testing.T) {
	placed := &blixardv1.VMOutcome{Node: "n1"}
	for why, test := range map[string]struct {
		vm      string // gets the outcome and the forecast while db has copies
		outcome *blixardv1.VMOutcome
		loss    rehearse.Reason
	}{
		"a device":               {vm: "db", outcome: &blixardv1.VMOutcome{Refusal: &blixardv1.Error{Message: "a device"}}},
		"lacks FUSE":             {vm: "db", outcome: &blixardv1.VMOutcome{NoHostReason: "n1 lacks FUSE"}},
		"no other host":          {vm: "db", outcome: placed, loss: rehearse.NoInSyncCopy},
		"web would find no host": {vm: "web", outcome: &blixardv1.VMOutcome{NoHostReason: "no space"}},
	} {
		t.Run(why, func(t *testing.T) {
			services := []*Service{flakeWithData(), statelessWeb("1").Services[0]}
			p := planUntilAccepted(t, services, func(vm string, hasCopies map[string]bool) (*blixardv1.VMOutcome, rehearse.Reason) {
				if vm == test.vm && hasCopies["db"] {
					return test.outcome, test.loss
				}
				return placed, ""
			})

			notes := strings.Join(p.Notes, "\n")
			if slices.ContainsFunc(p.Changes(), (*Change).IsBlocked) || !strings.Contains(notes, "db keeps its data on one host") || !strings.Contains(notes, why) {
				t.Errorf("a VM is blocked, or the notes are wrong: %q", notes)
			}
		})
	}
}

func TestCopiesAreNotBlamedForAnotherObstacle(t *testing.T) {
	p := planUntilAccepted(t, []*Service{flakeWithData()}, func(string, map[string]bool) (*blixardv1.VMOutcome, rehearse.Reason) {
		return &blixardv1.VMOutcome{NoHostReason: "too little memory"}, ""
	})

	if notes := strings.Join(p.Notes, "\n"); strings.Contains(notes, "keeps its data on one host") {
		t.Errorf("the notes are %q", notes)
	}
}
