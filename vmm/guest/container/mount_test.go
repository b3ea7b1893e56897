package container

import (
	"io/fs"
	"os"
	"strings"
	"testing"
)

func TestChooseWritableLayerDeletesOnlyOlderLayers(t *testing.T) {
	disk := t.TempDir()
	warnings := 0
	for _, name := range strings.Fields("upper work upper-10 upper-15 work-15 upper-20 upper-30 spare") {
		if err := os.MkdirAll(disk+"/"+name+"/etc", 0o755); err != nil {
			t.Fatal(err)
		}
	}
	upper, _ := chooseWritableLayer(disk, []uint64{10, 20}, func(error) { warnings++ })
	if left, _ := fs.Glob(os.DirFS(disk), "*"); strings.Join(left, " ") != "spare upper-10 upper-20 upper-30" || upper != disk+"/upper-10" || warnings != 1 {
		t.Errorf("the writable layer is %s of %v, with %d warnings", upper, left, warnings)
	}
}
