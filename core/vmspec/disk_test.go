package vmspec

import (
	"testing"
)

func TestVMWithDataWaitsForHostByDefault(t *testing.T) {
	for _, c := range []struct {
		spec      string
		ownDisks  []string
		keepsData bool
	}{
		{`boot {disks {name: "a" read_only: true}} shares {read_only: true}`, nil, false},
		{`boot {disks {name: "b"} disks {name: "a"}}`, []string{"b", "a"}, true},
		{image + `volumes {read_only: true}`, nil, true},
		{image + `shares {}`, nil, true},
		{`nixos {disks {path: "/a" read_only: true}} shares {read_only: true}`, nil, false},
		{`nixos {disks {path: "db.img"} disks {mount_point: '/'}}`, []string{"db.img", "root.img"}, true},
		{`nixos {} shares {}`, nil, true},
		{flake, []string{Directory}, true},
		{process, []string{Directory}, true},
	} {
		t.Run(c.spec, func(t *testing.T) {
			spec := parseSpec(t, c.spec)
			wantEqual(t, OwnDisks(spec), c.ownDisks)
			wantEqual(t, KeepsData(spec), c.keepsData)
			wantEqual(t, WaitsForHost(spec), c.keepsData)
			wantEqual(t, WaitsForHost(parseSpec(t, c.spec+" on_host_loss: ON_HOST_LOSS_WAIT")), true)
			wantEqual(t, WaitsForHost(parseSpec(t, c.spec+" on_host_loss: ON_HOST_LOSS_REPLACE")), false)
		})
	}
}
