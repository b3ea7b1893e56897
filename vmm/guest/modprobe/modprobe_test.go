package modprobe

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestResolveFindsNamesAndAliases(t *testing.T) {
	dir := fstest.MapFS{
		"modules.dep":     {Data: []byte("md/dm-snap.ko: md/dm-io.ko md/dm-mod.ko\nmd/dm-mod.ko:\nloop.ko:\n")},
		"modules.alias":   {Data: []byte("alias block-major-7-* loop\nalias dm-origin dm_snap\n")},
		"modules.builtin": {Data: []byte("kernel/fs/ext4.ko\n")},
	}
	for name, want := range map[string]string{
		"dm-snap": "md/dm-mod.ko md/dm-io.ko md/dm-snap.ko", "dm_origin": "md/dm-mod.ko md/dm-io.ko md/dm-snap.ko", "block-major-7-3": "loop.ko", "ext4": "", "dm": "",
	} {
		if files, err := Resolve(dir, name); strings.Join(files, " ") != want || (err != nil) != (name == "dm") {
			t.Errorf("%s: %q, %v", name, files, err)
		}
	}
}
