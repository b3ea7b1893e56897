package vmspec

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestBackupPathsAreSavedIncompleteOrLeftOut(t *testing.T) {
	const (
		data  = `shares { source: "/srv/data" mount_point: "/data" } `
		image = `nixos { disks { path: "/srv/db.img" mount_point: "/db" } } `
	)
	for name, test := range map[string]struct {
		spec  string
		built []string
		// want has the shares, the images and the paths that are left out.
		want string
	}{
		"a writable share":            {spec: data, want: "[/srv/data] [] []"},
		"a read-only share":           {spec: `shares { source: "/srv/data" read_only: true }`, want: "[] [] []"},
		"the share of a flake":        {spec: `flake { config { mounts { source: "/srv/var" kind: MOUNT_KIND_9P } } }`, want: "[/srv/var] [] []"},
		"the share of a module":       {built: []string{"/srv/module"}, want: "[/srv/module] [] []"},
		"the directory of the VM":     {spec: `flake { config { mounts { source: "var" kind: MOUNT_KIND_9P } } }`, want: "[] [] []"},
		"below /run":                  {spec: `shares { source: "/run/secrets" }`, want: "[] [] [/run/secrets]"},
		"a shared path":               {spec: `shares { source: "/nfs/data" }`, want: "[] [] [/nfs/data]"},
		"opt-out by mount point":      {spec: data + `backup_exclude: "/data"`, want: "[] [] [/srv/data]"},
		"opt-out by source":           {spec: data + `backup_exclude: "/srv/data"`, want: "[] [] [/srv/data]"},
		"one of two mounts opts out":  {spec: data + `shares { source: "/srv/data" mount_point: "/b" } backup_exclude: "/data"`, want: "[/srv/data] [] []"},
		"a share inside of another":   {spec: data + `shares { source: "/srv" }`, want: "[/srv] [] []"},
		"the outer share opts out":    {spec: data + `shares { source: "/srv" } backup_exclude: "/srv"`, want: "[/srv/data] [] [/srv]"},
		"an image":                    {spec: image, want: "[] [/srv/db.img] []"},
		"an image that opts out":      {spec: image + `backup_exclude: "/db"`, want: "[] [] [/srv/db.img]"},
		"an image inside of a share":  {spec: image + `shares { source: "/srv" }`, want: "[/srv] [] []"},
		"an extra drive of a microVM": {spec: `flake { config { other_storage: "/srv/extra.img" } }`, want: "[] [/srv/extra.img] []"},
	} {
		spec := &blixardv1.VMSpec{}
		if err := prototext.Unmarshal([]byte(test.spec), spec); err != nil {
			t.Fatalf("%s: %v", name, err)
		}

		paths := BackupPathsOf(spec, &logv1.Runner{HostShares: test.built}, []string{"/nfs"})
		var shares []string
		for _, share := range paths.Shares {
			shares = append(shares, share.Path)
		}
		if got := fmt.Sprint(shares, paths.Images, paths.LeftOut); got != test.want {
			t.Errorf("%s: the paths are %s, want %s", name, got, test.want)
		}
	}
}
