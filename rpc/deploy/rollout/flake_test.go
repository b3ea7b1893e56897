package rollout

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestOriginOfFlakeMattersOnlyWithoutItsSystem(t *testing.T) {
	held := &blixardv1.VMBuild{Path: "/system", Nodes: []string{"n1"}}
	lost := &blixardv1.VMBuild{Path: "/system"}
	projectOf := func(flake *blixardv1.Flake) *Project {
		flake.StorePath = "/system"
		return &Project{Services: []*Service{{Name: "mail", Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}}}}}
	}

	for _, c := range []struct {
		name                 string
		build                *blixardv1.VMBuild
		wanted               *blixardv1.Flake
		needsSource, updates bool
	}{
		{name: "a built VM", build: held, wanted: &blixardv1.Flake{Ref: "/moved", Derivation: "/other.drv", SourceNode: "n2"}},
		{name: "the first plan for an unbuilt VM", wanted: &blixardv1.Flake{Derivation: "/a.drv"}, needsSource: true},
		{name: "the same host has it again", wanted: &blixardv1.Flake{Derivation: "/a.drv", SourceNode: "n1"}, needsSource: true},
		{name: "another host has it", wanted: &blixardv1.Flake{Derivation: "/a.drv", SourceNode: "n2"}, needsSource: true, updates: true},
		{name: "the client builds it", wanted: &blixardv1.Flake{}, needsSource: true, updates: true},
		{name: "all holders are lost", build: lost, wanted: &blixardv1.Flake{Derivation: "/a.drv", SourceNode: "n2"}, needsSource: true, updates: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			cluster := newFake(t, 1)
			cluster.expect(projectOf(&blixardv1.Flake{Ref: "/infra", Derivation: "/a.drv", SourceNode: "n1"}), Options{}, "+mail up:mail")
			named(cluster.VMs, "mail").Status.Build = c.build

			plan, err := NewPlan(projectOf(c.wanted), &cluster.Cluster, Options{})
			if err != nil {
				t.Fatal(err)
			}
			if change := plan.Changes()[0]; change.NeedsSource() != c.needsSource || change.Updates() != c.updates {
				t.Errorf("needs its source: %t, is updated: %t", change.NeedsSource(), change.Updates())
			}
		})
	}
}

func TestFlakeWithoutAProjectTakesNoVMOfAnotherOne(t *testing.T) {
	other := Owner{Source: "/b", Repository: "b"}
	for name, test := range map[string]struct {
		system, project string
		options         Options
		isRefused       bool
	}{
		"another flake":                 {system: "2", options: Options{Owner: other}, isRefused: true},
		"another flake with a project":  {system: "2", project: "shop", options: Options{Owner: other}, isRefused: true},
		"another flake is taken down":   {system: "1", options: Options{Owner: other, Down: true}, isRefused: true},
		"a flake of unknown repository": {system: "2", options: Options{Owner: Owner{Source: "/b"}}, isRefused: true},
		"the user names the VM":         {system: "2", options: Options{Owner: other, Named: []string{"web"}}},
		"the same system":               {system: "1", options: Options{Owner: other}},
		"another checkout":              {system: "2", options: Options{Owner: Owner{User: "bob", Source: "/b", Repository: "a"}}},
		"the same directory":            {system: "2", options: Options{Owner: Owner{Source: "/a"}}},
	} {
		c := newFake(t, 1)
		c.rollOut(statelessWeb("1"), Options{Owner: Owner{Source: "/a", Repository: "a"}}, breakage{})

		project := statelessWeb(test.system)
		project.Name = test.project
		if _, err := NewPlan(project, &c.Cluster, test.options); (err != nil) != test.isRefused {
			t.Errorf("%s: the plan has the error %v", name, err)
		}
	}
}
