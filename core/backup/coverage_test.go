package backup

import (
	"fmt"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestSystemIsCoveredUnlessItsOwnerOptsOut(t *testing.T) {
	for want, backupSystem := range map[string]*bool{
		"[]": nil,
		"[the built system of the VM db, whose backup_system is off]": new(false),
	} {
		flake := &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Ref: "github:me/infra"}}
		vm := &logv1.VM{Name: "db", Spec: &blixardv1.VMSpec{Source: flake, BackupSystem: backupSystem}}
		if got := fmt.Sprint(gapsOfVM(vm)); got != want {
			t.Errorf("the gaps are %s, want %s", got, want)
		}
	}
}
