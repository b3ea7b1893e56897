package rollout

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestTakeOverIsNotIgnoredForAnExistingVM(t *testing.T) {
	project := func(takeOver *blixardv1.TakeOver) *Project {
		spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{}}}
		return &Project{Services: []*Service{{Name: "mail", Spec: spec, TakeOver: takeOver}}}
	}

	blank := newFake(t, 1)
	blank.expect(project(nil), Options{}, "+mail up:mail")
	blank.refuses(project(&blixardv1.TakeOver{Node: "n1"}), "has not taken over")

	takenOver := newFake(t, 1)
	takenOver.expect(project(&blixardv1.TakeOver{Node: "n1"}), Options{}, "+mail up:mail")
	takenOver.plan(project(&blixardv1.TakeOver{Node: "n1"}), Options{})
	takenOver.refuses(project(&blixardv1.TakeOver{Node: "n2"}), "has not taken over")
}
