package daemon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable"
)

func TestMeasurementCountsNoHolesLinksOrTargetsOfSymlinks(t *testing.T) {
	const mib = 1 << 20
	data := t.TempDir()
	outside := filepath.Join(t.TempDir(), "outside")
	volume := filepath.Join(data, hostDir, "volumes", "1-7")
	root := filepath.Join(t.TempDir(), "link")
	for _, err := range []error{
		durable.WriteFileWithParents(volume+"/disk", []byte(strings.Repeat("x", mib)), 0o600),
		durable.WriteFileWithParents(outside, []byte(strings.Repeat("x", mib)), 0o600),
		os.Truncate(volume+"/disk", 100*mib),
		os.Link(volume+"/disk", volume+"/again"),
		os.Symlink(outside, volume+"/escape"),
		os.Symlink(data, root),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}

	sizes := map[spaceKey]uint64{}
	if err := measureTree(t.Context(), root, classifyPath, sizes); err != nil {
		t.Fatal(err)
	}
	if got := sizes[spaceKey{blixardv1.SpaceKind_SPACE_KIND_VOLUMES, "1-7"}]; got == 0 || got >= 2*mib {
		t.Errorf("want about 1 MiB for the volume: %v", sizes)
	}
}
