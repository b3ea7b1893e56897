package draft

import (
	"os"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
)

func TestVolumeHasSpaceForTwiceTheFiles(t *testing.T) {
	for name, c := range map[string]struct {
		usage   Usage
		wantGiB uint64
	}{
		"few files get the default":   {Usage{Files: 10, Bytes: 1 << 20}, 20},
		"large files need the blocks": {Usage{Files: 10, Bytes: 30<<30 + 4096}, 61},
		"small files need the inodes": {Usage{Files: 2 << 20, Bytes: 8 << 30}, 64},
	} {
		if got := c.usage.VolumeBytes(); got != c.wantGiB<<30 {
			t.Errorf("%s: got %d bytes, want %d GiB", name, got, c.wantGiB)
		}
	}
}

func TestMeasureCountsLinkedFileOnce(t *testing.T) {
	dir := t.TempDir()
	for _, err := range []error{
		os.WriteFile(dir+"/a", nil, 0o600),
		os.Truncate(dir+"/a", 30<<30),
		os.Link(dir+"/a", dir+"/hard"),
		os.Symlink("a", dir+"/symbolic"),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}

	usage, err := MeasureDirectory(&output.Terminal{}, dir)
	if err != nil || usage.Files != 3 || usage.VolumeBytes() != 61<<30 {
		t.Errorf("got %+v and %v", usage, err)
	}
}

func TestShareIsMeasuredWithoutHoles(t *testing.T) {
	dir := t.TempDir()
	for _, err := range []error{os.WriteFile(dir+"/a", []byte("data"), 0o600), os.Truncate(dir+"/a", 100<<20)} {
		if err != nil {
			t.Fatal(err)
		}
	}

	for _, path := range []string{dir, dir + "/a"} {
		if bytes, err := MeasureShare(&output.Terminal{}, path); err != nil || bytes > 1<<20 {
			t.Errorf("%s has %d bytes: %v", path, bytes, err)
		}
	}
}
