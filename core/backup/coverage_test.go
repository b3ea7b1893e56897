package backup

import (
	"fmt"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestSourceIsCoveredOnlyForAnUploadedFlake(t *testing.T) {
	for want, flake := range map[string]*blixardv1.Flake{
		"[]": {From: &blixardv1.Flake_Packed{Packed: &blixardv1.ImageRef{}}},
		"[the source of the VM db, whose flake is fetched by its reference]": {From: &blixardv1.Flake_Ref{Ref: "github:me/infra"}},
	} {
		vm := &logv1.VM{Name: "db", Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}}}
		if got := fmt.Sprint(gapsOfVM(vm)); got != want {
			t.Errorf("the gaps are %s, want %s", got, want)
		}
	}
}
