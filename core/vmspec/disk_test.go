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
		{image + `shares {}`, nil, false}, // DataPaths ties it to its host
		{`nixos {disks {path: "/a" read_only: true}} shares {read_only: true}`, nil, false},
		{`nixos {disks {path: "db.img"} disks {mount_point: '/'}}`, []string{"db.img", "root.img"}, true},
		{`nixos {disks {path: "/a"}}`, nil, false}, // DataPaths ties it to its host
		{`nixos {} shares {}`, nil, false},         // DataPaths ties it to its host
		{flake, []string{Directory}, true},
		{process, []string{Directory}, true},
	} {
		t.Run(c.spec, func(t *testing.T) {
			spec := parseSpec(t, c.spec)
			var names []string
			for _, d := range OwnDisks(spec) {
				names = append(names, d.Name)
			}
			wantEqual(t, names, c.ownDisks)
			wantEqual(t, KeepsData(spec), c.keepsData)
			wantEqual(t, WaitsForHost(spec), c.keepsData)
			wantEqual(t, WaitsForHost(parseSpec(t, c.spec+" on_host_loss: ON_HOST_LOSS_WAIT")), true)
			wantEqual(t, WaitsForHost(parseSpec(t, c.spec+" on_host_loss: ON_HOST_LOSS_REPLACE")), false)
		})
	}
}
