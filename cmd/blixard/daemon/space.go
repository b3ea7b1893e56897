package daemon

import (
	"context"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// nixMeasureTimeout leaves time to answer with the other figures.
const nixMeasureTimeout = time.Minute

// spaceRules assign the files of the data directory to their kinds. The first rule counts whose pattern matches the beginning of a path.
var spaceRules = []struct {
	pattern string
	kind    blixardv1.SpaceKind
	idIndex int // of the element of the path that identifies the item
}{
	{"artifacts/sha256/*/*", blixardv1.SpaceKind_SPACE_KIND_IMAGES, 3},
	{hostDir + "/volumes/*", blixardv1.SpaceKind_SPACE_KIND_VOLUMES, 2},
	{hostDir + "/snapshots/*", blixardv1.SpaceKind_SPACE_KIND_SNAPSHOTS, 2},
	{hostDir + "/deleted/*", blixardv1.SpaceKind_SPACE_KIND_TRASH, 2},
	{hostDir + "/orphaned/*", blixardv1.SpaceKind_SPACE_KIND_ORPHANED_DISKS, 2},
	{hostDir + "/saved/*", blixardv1.SpaceKind_SPACE_KIND_ORPHANED_DISKS, 2},
	{hostDir + "/templates/*.template", blixardv1.SpaceKind_SPACE_KIND_TEMPLATES, 2},
	{hostDir + "/vms/*/*.log*", blixardv1.SpaceKind_SPACE_KIND_LOGS, 2},
	{hostDir + "/vms/*", blixardv1.SpaceKind_SPACE_KIND_VMS, 2},
	{"*.log*", blixardv1.SpaceKind_SPACE_KIND_LOGS, 0},
	{DatabaseFile + "*", blixardv1.SpaceKind_SPACE_KIND_STATE, 0},
}

// spaceKey identifies a hostv1.MeasuredFile.
type spaceKey struct {
	kind blixardv1.SpaceKind
	id   string
}

// classifyPath returns the item that a path in the data directory belongs to.
func classifyPath(path string) spaceKey {
	elements := strings.Split(path, "/")
	for _, rule := range spaceRules {
		length := min(len(elements), strings.Count(rule.pattern, "/")+1)
		if matches, _ := filepath.Match(rule.pattern, strings.Join(elements[:length], "/")); matches {
			return spaceKey{rule.kind, elements[rule.idIndex]}
		}
	}
	return spaceKey{blixardv1.SpaceKind_SPACE_KIND_OTHER, elements[0]}
}

// measureTree adds the allocated bytes below root to sizes. classify gets the relative paths. A file with several links counts once.
func measureTree(ctx context.Context, root string, classify func(path string) spaceKey, sizes map[spaceKey]uint64) error {
	const statBlockBytes = 512
	type inode struct{ device, number uint64 }
	isCounted := map[inode]bool{}

	// The slash follows a root that is a symbolic link. Files come and go during the walk, so their errors are ignored.
	root = filepath.Clean(root) + "/"
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, _ error) error {
		var stat unix.Stat_t
		if path == root || unix.Lstat(path, &stat) != nil {
			return ctx.Err()
		}

		if stat.Nlink > 1 && !entry.IsDir() {
			file := inode{stat.Dev, stat.Ino}
			if isCounted[file] {
				return ctx.Err()
			}
			isCounted[file] = true
		}
		sizes[classify(strings.TrimPrefix(path, root))] += uint64(stat.Blocks) * statBlockBytes
		return ctx.Err()
	})
}

// MeasureFiles implements hostapi.Space.
func (d *daemon) MeasureFiles(ctx context.Context) (*hostv1.MeasureFilesResponse, error) {
	// Any viewer can ask, and a volume that is a directory may have millions of files.
	d.measuring.Lock()
	defer d.measuring.Unlock()

	var disk unix.Statfs_t
	if err := unix.Statfs(d.cfg.DataDir, &disk); err != nil {
		return nil, fmt.Errorf("measure the disk of %s: %w", d.cfg.DataDir, err)
	}
	response := &hostv1.MeasureFilesResponse{DiskBytes: disk.Blocks * uint64(disk.Bsize), FreeBytes: disk.Bavail * uint64(disk.Bsize)}

	sizes := map[spaceKey]uint64{}
	if err := measureTree(ctx, d.cfg.DataDir, classifyPath, sizes); err != nil {
		return nil, err
	}
	if dir := d.cfg.TemplateDir; dir != "" && !hostfs.IsWithin(dir, d.cfg.DataDir) {
		asTemplate := func(path string) spaceKey { return classifyPath(hostDir + "/templates/" + path) }
		if err := measureTree(ctx, dir, asTemplate, sizes); err != nil {
			return nil, err
		}
	}
	for key, bytes := range sizes {
		if bytes == 0 { // each copy of a volume has a file in saved, which is usually empty
			continue
		}
		response.Files = append(response.Files, &hostv1.MeasuredFile{Kind: key.kind, Id: strings.ToValidUTF8(key.id, "?"), Bytes: bytes})
	}

	d.addNixStore(ctx, response)
	return response, nil
}

// addNixStore adds the Nix store to a response, if the node uses one.
func (d *daemon) addNixStore(ctx context.Context, response *hostv1.MeasureFilesResponse) {
	live := d.live.Load()
	if live == nil || live.builder == nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, nixMeasureTimeout)
	defer cancel()
	store, err := live.builder.MeasureStore(ctx)
	if err != nil {
		response.Problem = strings.ToValidUTF8("the Nix store was not measured: "+err.Error(), "?")
		return
	}

	const kind = blixardv1.SpaceKind_SPACE_KIND_NIX_STORE
	if store.LiveBytes > 0 {
		response.Files = append(response.Files, &hostv1.MeasuredFile{Kind: kind, Id: "paths with a root", Bytes: store.LiveBytes})
	}
	if store.GarbageBytes > 0 {
		response.Files = append(response.Files, &hostv1.MeasuredFile{Kind: kind, Id: "garbage", Bytes: store.GarbageBytes, Garbage: true})
	}
}
