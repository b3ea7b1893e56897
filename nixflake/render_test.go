package nixflake_test

import (
	"errors"
	"fmt"
	"reflect"
	"testing"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func sampleSpec() *blixardv1.VMSpec {
	taps := []*blixardv1.Interface{{Kind: &blixardv1.Interface_Tap{Tap: &blixardv1.TapInterface{Bridge: "br0"}}}}
	return &blixardv1.VMSpec{Vcpus: 2, MemoryBytes: 1024 << 20, Interfaces: taps, Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{
		Disks: []*blixardv1.NixosDisk{{MountPoint: "/", SizeBytes: 4096 << 20},
			{Path: "www.img", SizeBytes: 512 << 20, MountPoint: "/var/www"}},
		Modules: []*blixardv1.NixosModule{{Source: &blixardv1.NixosModule_FlakePart{FlakePart: "webserver"}},
			{Source: &blixardv1.NixosModule_Inline{Inline: "{ services.nginx.enable = true; }"}},
			{Source: &blixardv1.NixosModule_File{File: &blixardv1.ImageRef{Digest: "d", SizeBytes: 1}}}},
		Kernel: &blixardv1.Kernel{Params: []string{"quiet"}},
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
	inline := func(s string) *blixardv1.VMSpec {
		return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{
			Modules: []*blixardv1.NixosModule{{Source: &blixardv1.NixosModule_Inline{Inline: s}}}}}}
	}
	process := sampleSpec()
	process.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_PROCESS
	for name, c := range map[string]struct {
		name string
		spec *blixardv1.VMSpec
		want error
	}{
		"nul in the name": {"a\x00", sampleSpec(), nixflake.ErrText},
		"nul in a module": {"a", inline("\x00"), nixflake.ErrText},
		"no utf-8":        {"a", &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Init: "\xff"}}}, nixflake.ErrText},
		"a flake":         {"a", &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Ref: "github:a/b"}}}, nixflake.ErrSource},
		"an image":        {"a", &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{}}, nixflake.ErrSource},
		"nothing":         {"a", nil, nixflake.ErrSource},
		"a process":       {"a", process, nil},
	} {
		files, err := nixflake.Render("c", nixflake.VM{Name: c.name, UID: "1-7", Spec: c.spec}, nixflake.Pins{})
		if err == nil || files != nil || (c.want != nil && !errors.Is(err, c.want)) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func BenchmarkRender10000(b *testing.B) {
	specs := make([]*blixardv1.VMSpec, 10_000)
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
