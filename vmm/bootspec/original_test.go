package bootspec

import (
	"slices"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestEachNameOfAnOriginalIsChecked(t *testing.T) {
	flake := func(attribute string) *blixardv1.VMSpec {
		return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Attribute: attribute}}}
	}
	nixos := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}, Service: "shop/db"}

	const (
		own = "/var/lib/microvms/db-1"
		db  = "/var/lib/microvms/db"
	)
	for name, test := range map[string]struct {
		spec     *blixardv1.VMSpec
		original string
		want     []string
	}{
		"an image":                  {spec: &blixardv1.VMSpec{}},
		"a flake":                   {spec: flake(""), want: []string{own}},
		"a replica of a flake":      {spec: flake("db"), want: []string{own, db}},
		"a replica of a spec":       {spec: nixos, want: []string{own, db}},
		"a VM of a host":            {spec: flake("nixosConfigurations.alpha.config.microvm.vms.db"), want: []string{own, db}},
		"a runner":                  {spec: flake("nixosConfigurations.db.config.microvm.declaredRunner"), want: []string{own, db}},
		"a name with dots":          {spec: flake(`nixosConfigurations."db.example"`), want: []string{own, db + ".example"}},
		"a name that leads outside": {spec: flake(`"../db"`), want: []string{own}},
		"an earlier take-over":      {spec: flake(""), original: "/srv/vms/mail", want: []string{"/srv/vms/mail", own}},
	} {
		got := OriginalsOf("db-1", test.spec, test.original)
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestServiceOfAnOriginalIsNoPattern(t *testing.T) {
	for name, want := range map[string]string{"my-db_1.x": "microvm@my-db_1.x", "a *": `microvm@a\x20\x2a`} {
		if got := OriginalService("/srv/vms/" + name); got != want {
			t.Errorf("%q has the service %s, want %s", name, got, want)
		}
	}
}
