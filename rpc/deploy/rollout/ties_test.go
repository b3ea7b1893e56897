package rollout

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func flakeWithConfig(name string, config *blixardv1.MicrovmConfig) *Service {
	flake := &blixardv1.Flake{StorePath: "/nix/store/" + name, Config: config}
	return &Service{Name: name, Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}}}
}

func TestCopiesFlagReachesEachServiceWithData(t *testing.T) {
	inShare := []*blixardv1.MicrovmMount{{Source: "/srv/db"}}
	secrets := []*blixardv1.MicrovmMount{{Source: "/run/secrets", ReadOnly: true}}
	media := []*blixardv1.MicrovmMount{{Source: "/media", ReadOnly: true}}
	for name, test := range map[string]struct {
		config     *blixardv1.MicrovmConfig
		copies     uint32
		isReplaced bool
	}{
		"data in a share, which the cluster refuses": {config: &blixardv1.MicrovmConfig{Mounts: inShare}, copies: 2},
		"no data":                       {config: &blixardv1.MicrovmConfig{Stateless: true}, isReplaced: true},
		"no data, and a shared path":    {config: &blixardv1.MicrovmConfig{Stateless: true, Mounts: secrets}, isReplaced: true},
		"no data, and a path of a host": {config: &blixardv1.MicrovmConfig{Stateless: true, Mounts: media}},
		"no data, and a tap":            {config: &blixardv1.MicrovmConfig{Stateless: true, HostInterfaces: []string{"vm-db"}}},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFake(t, 3)
			for _, node := range c.Nodes {
				node.Status.SharedPaths = []string{"/run/secrets"}
			}

			p, err := NewPlan(shop(flakeWithConfig("db", test.config)), &c.Cluster, Options{CopyCount: 2})
			if err != nil {
				t.Fatal(err)
			}
			if spec := p.Changes()[0].Spec; spec.Copies != test.copies || (spec.OnHostLoss == replace) != test.isReplaced {
				t.Errorf("the VM gets %d copies, and %v", spec.Copies, spec.OnHostLoss)
			}
		})
	}
}

// notesOfTies returns the notes of a plan for some services, whose ties the cluster reports.
func notesOfTies(t *testing.T, services []*Service, ties ...*blixardv1.HostTie) []string {
	p, err := NewPlan(shop(services...), &newFake(t, 3).Cluster, Options{})
	if err != nil {
		t.Fatal(err)
	}
	p.Notes = nil
	p.setTies(ties)
	p.noteTies()
	return p.Notes
}

func TestPlanListsARemedyOnce(t *testing.T) {
	var services []*Service
	var ties []*blixardv1.HostTie
	for i := range 25 {
		name := fmt.Sprint("vm", i)
		services = append(services, flakeWithConfig(name, &blixardv1.MicrovmConfig{}))
		ties = append(ties,
			&blixardv1.HostTie{Vm: name, Kind: string(vmspec.TieOneCopy), Advice: "copy it"},
			&blixardv1.HostTie{Vm: name, Kind: string(vmspec.TieReadOnlyPath), Subject: "/run/secrets", Advice: "declare it"},
			&blixardv1.HostTie{Vm: name, Kind: string(vmspec.TieInterface), Subject: "tap-" + name, Advice: "label it"})
	}

	notes := notesOfTies(t, services, ties...)
	if len(notes) != 3 || !strings.HasSuffix(notes[0], "are tied to their hosts by the read-only path /run/secrets: declare it.") {
		t.Errorf("the notes are %q", notes)
	}
}

func TestAdviceOfAPlanWorksInItsSituation(t *testing.T) {
	inShare := &blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: "/srv/my db"}}}
	for want, change := range map[string]func(*Service){
		"after the deploy, unshare it":       func(*Service) {},
		`deploy with --unshare "/srv/my db"`: func(db *Service) { db.TakeOver = &blixardv1.TakeOver{Node: "n1"} },
		"does not work for replicas":         func(db *Service) { db.Replicas = new(uint32(2)) },
	} {
		db := flakeWithConfig("db", inShare)
		change(db)
		var ties []*blixardv1.HostTie
		for _, name := range []string{"db", "db-1"} {
			ties = append(ties, &blixardv1.HostTie{Vm: name, Kind: string(vmspec.TieShare), Subject: "/srv/my db", Importable: true, Advice: "unshare it"})
		}
		ties = append(ties, &blixardv1.HostTie{Vm: "web", Kind: string(vmspec.TieOneCopy)})

		// The cluster would refuse --copies 2 for db, so the advice for web leaves db out.
		notes := notesOfTies(t, []*Service{db, flakeWithConfig("web", &blixardv1.MicrovmConfig{})}, ties...)
		for _, words := range []string{want, "--only web --copies 2"} {
			if !slices.ContainsFunc(notes, func(note string) bool { return strings.Contains(note, words) }) {
				t.Errorf("the notes lack %q: %q", words, notes)
			}
		}
	}
}

func TestCopiesFlagFindsATiedVMWithoutData(t *testing.T) {
	project := shop(flakeWithConfig("proxy", &blixardv1.MicrovmConfig{Stateless: true, HostInterfaces: []string{"vm-proxy"}}))
	for copyCount, isFound := range map[uint32]bool{0: false, 2: true} {
		p := newFake(t, 3).plan(project, Options{CopyCount: copyCount})
		p.setTies([]*blixardv1.HostTie{{Vm: "proxy", Kind: string(vmspec.TieInterface), Subject: "vm-proxy"}})
		if got := p.TiedInSpiteOfCopies(); (got != nil) != isFound {
			t.Errorf("with %d copies, the result is %v", copyCount, got)
		}
	}
}
