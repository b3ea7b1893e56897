package vm

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestHistoryTable(t *testing.T) {
	now := time.Now()
	spec := &blixardv1.VMSpec{MemoryBytes: 1 << 30, Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Modules: []*blixardv1.NixosModule{
		{Source: &blixardv1.NixosModule_FlakePart{FlakePart: "webserver"}}, {Source: &blixardv1.NixosModule_Inline{Inline: "{}"}}}}}}
	v := &blixardv1.VM{Name: "web", Generation: 3, EffectiveSpec: spec, DesiredState: blixardv1.DesiredState_DESIRED_STATE_RUNNING,
		Status: &blixardv1.VMStatus{Node: "n1", Phase: blixardv1.VMPhase_VM_PHASE_RUNNING, Generation: 2, ReadyGeneration: 2}}
	generations := []*blixardv1.VMGeneration{{Generation: 3, Spec: spec}, {
		Generation: 2, Spec: &blixardv1.VMSpec{MemoryBytes: 512 << 20, Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{
			Attribute: "web", Ref: "/home/me/infra"}}},
		Build: &blixardv1.VMBuild{Path: "/nix/store/abc-web", SizeBytes: 1 << 30}, ReplaceTime: timestamppb.New(now.Add(-time.Hour)),
	}}
	var b bytes.Buffer
	if err := historyTable(v, generations).Print(&b, true); err != nil {
		t.Fatal(err)
	}
	want := `
GENERATION   STATE              WHAT                              MEMORY   SIZE      REPLACED   RUNNER
3            newest, building   nixos webserver, 1 custom     1024Mi   -         -          -
2            running            flake /home/me/infra#web   512Mi    1.0 GiB   60m        /nix/store/abc-web
'blixard vm rollback web [--to GENERATION]' restores an earlier spec.
`
	if strings.Join(strings.Fields(b.String()), " ") != strings.Join(strings.Fields(want), " ") {
		t.Errorf("%s", &b)
	}
}
