package nix

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/nixflake/nixstore"
	"github.com/blixard/blixard/proto/advice"
)

// errDamaged means that a path does not have its content, and that only an admin can remove it.
var errDamaged = errors.New("the Nix store of this host is damaged")

// modifiedPath matches a line of `nix-store --verify-path` about a damaged path.
var modifiedPath = regexp.MustCompile(`path '([^']+)' was modified`)

// findDamaged returns paths of a closure that Nix takes for valid, although their files are gone or have another hash.
func (b *Builder) findDamaged(ctx context.Context, closure []string) (damaged []string, _ error) {
	// A held closure was verified and then synced, so an update reads only its new paths.
	isUnknown := setOf(closure)
	for _, r := range b.snapshotHeld() {
		for _, path := range readClosure(r.dir) {
			delete(isUnknown, path)
		}
	}

	var unknown []string
	for _, path := range closure {
		if isGone(path) {
			damaged = append(damaged, path)
		} else if isUnknown[path] {
			unknown = append(unknown, path)
		}
	}

	var messages strings.Builder
	l := newLog()
	l.addSink(newSink(&messages))
	_, err := b.store("the check of the Nix store", l).Query(ctx, unknown, "--verify-path")
	for _, match := range modifiedPath.FindAllStringSubmatch(messages.String(), -1) {
		if slices.Contains(unknown, match[1]) {
			damaged = append(damaged, match[1])
		}
	}

	if len(damaged) > 0 {
		return damaged, nil
	}
	return nil, err
}

// removeDamaged deletes damaged paths and all that depend on them, so that they can be copied or built again. The result is
// nixstore.ErrIncomplete after a success, and otherwise errDamaged. Nix deletes no path that has a root or is in use.
func (b *Builder) removeDamaged(ctx context.Context, damaged []string) error {
	store := b.store("the removal of damaged paths", nil)
	referrers, err := store.Query(ctx, damaged, "--query", "--referrers-closure")
	if err == nil {
		_, err = store.Query(ctx, referrers, "--delete")
	}
	if err != nil {
		return fmt.Errorf("%w at %s; run 'nix-store --verify --check-contents --repair' there, or stop the VMs that use the path and "+
			"run 'nix-store --delete --ignore-liveness $(nix-store --query --referrers-closure %[2]s)': %[3]w", errDamaged, advice.Word(damaged[0]), err)
	}

	b.cfg.Log.Warn("removed damaged paths from the Nix store", "damaged", len(damaged), "first", damaged[0])
	return fmt.Errorf("%w: %s was damaged, and is removed now", nixstore.ErrIncomplete, damaged[0])
}

// syncFileSystems makes all writes durable on the file systems of some directories. A missing directory is skipped, because
// the settings of Nix can move its state.
func syncFileSystems(dirs ...string) error {
	isSynced := map[uint64]bool{}
	for _, dir := range dirs {
		var stat unix.Stat_t
		err := unix.Stat(dir, &stat)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return &fs.PathError{Op: "stat", Path: dir, Err: err}
		}

		if !isSynced[stat.Dev] {
			if err := syncFileSystem(dir); err != nil {
				return err
			}
			isSynced[stat.Dev] = true
		}
	}
	return nil
}

func syncFileSystem(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(dir.Fd())))
}
