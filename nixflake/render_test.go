package nixflake_test

import (
	"errors"
	"fmt"
	"reflect"
	"testing"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func sampleSpec() *logv1.VMSpec {
	return &logv1.VMSpec{Vcpus: 2, MemoryMib: 1024, Source: &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{
		Networks: []*logv1.Network{{Kind: &logv1.Network_Tap{Tap: &logv1.Tap{Bridge: "br0"}}}},
		Volumes: []*logv1.Volume{{Kind: &logv1.Volume_Root{Root: &logv1.RootVolume{SizeMib: 4096}}},
			{Kind: &logv1.Volume_Data{Data: &logv1.DataVolume{Path: "www.img", SizeMib: 512, MountPoint: "/var/www"}}}},
		Modules: []*logv1.NixosModule{{Source: &logv1.NixosModule_FlakePart{FlakePart: "webserver"}},
			{Source: &logv1.NixosModule_Inline{Inline: "{ services.nginx.enable = true; }"}},
			{Source: &logv1.NixosModule_File{File: &logv1.Artifact{Digest: "d", Size: 1}}}},
		Kernel: &logv1.Kernel{Params: []string{"quiet"}},
		Init:   "echo hello\n",
	}}}
}

func TestRenderIsDeterministic(t *testing.T) {
	vm := nixflake.VM{Name: "web", UID: "1-7", Spec: sampleSpec()}
	one, err := nixflake.Render("c", vm, nixflake.Pins{Lock: "{ }"})
	if err != nil {
		t.Fatal(err)
	}
	two, _ := nixflake.Render("c", nixflake.VM{Name: "web", UID: "1-7", Spec: sampleSpec()}, nixflake.Pins{Lock: "{ }"})
	if !reflect.DeepEqual(one, two) {
		t.Error("the same spec gives other files")
	}
	seen := map[string]bool{}
	for _, f := range one {
		if seen[f.Path] || (f.Text == "") == (f.Digest == "") {
			t.Errorf("%+v", f)
		}
		seen[f.Path] = true
	}
	for _, want := range []string{"flake.nix", "flake.lock", "modules/01-inline.nix", "modules/02-file.nix", "blixard-modules/flake-module.nix"} {
		if !seen[want] {
			t.Errorf("no %s", want)
		}
	}
	if m := nixflake.InlineModules(one); len(m) != 1 || m[0].Path != "modules/01-inline.nix" {
		t.Errorf("inline modules %v", m)
	}
}

func TestRenderRejectsBadSpecs(t *testing.T) {
	inline := func(s string) *logv1.VMSpec {
		return &logv1.VMSpec{Source: &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{
			Modules: []*logv1.NixosModule{{Source: &logv1.NixosModule_Inline{Inline: s}}}}}}
	}
	process := sampleSpec()
	process.Hypervisor = logv1.Hypervisor_HYPERVISOR_PROCESS
	for name, c := range map[string]struct {
		name string
		spec *logv1.VMSpec
		want error
	}{
		"nul in the name": {"a\x00", sampleSpec(), nixflake.ErrText},
		"nul in a module": {"a", inline("\x00"), nixflake.ErrText},
		"no utf-8":        {"a", &logv1.VMSpec{Source: &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{Init: "\xff"}}}, nixflake.ErrText},
		"nul in a flake":  {"a", &logv1.VMSpec{Source: &logv1.VMSpec_Flake{Flake: &logv1.Flake{Attribute: "a.\x00"}}}, nixflake.ErrText},
		"an image":        {"a", &logv1.VMSpec{Source: &logv1.VMSpec_Image{}}, nixflake.ErrSource},
		"nothing":         {"a", nil, nixflake.ErrSource},
		"a process":       {"a", process, nil},
	} {
		files, err := nixflake.Render("c", nixflake.VM{Name: c.name, UID: "1-7", Spec: c.spec}, nixflake.Pins{})
		if err == nil || files != nil || c.want != nil && !errors.Is(err, c.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func BenchmarkRender10000(b *testing.B) {
	specs := make([]*logv1.VMSpec, 10_000)
	for i := range specs {
		specs[i] = sampleSpec()
	}
	for b.Loop() {
		for i, s := range specs {
			if _, err := nixflake.Render("c", nixflake.VM{Name: "web", UID: fmt.Sprintf("1-%d", i), Spec: s}, nixflake.Pins{}); err != nil {
				b.Fatal(err)
			}
		}
	}
}
