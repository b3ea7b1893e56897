package nix

import (
	"context"
	"fmt"
	"strconv"
	"strings"
)

// StoreSpace is the size of the paths in the Nix store, in bytes. A file that Nix has linked into several paths counts for each.
type StoreSpace struct {
	// LiveBytes are kept by a root, which need not be one of Blixard.
	LiveBytes uint64
	// GarbageBytes would be freed by nix-collect-garbage.
	GarbageBytes uint64
}

// MeasureStore asks Nix for the sizes of all its paths. It reads Nix's database and roots, and deletes no path.
func (b *Builder) MeasureStore(ctx context.Context) (space StoreSpace, _ error) {
	dead, err := b.commandOutput(ctx, command{what: "the search for garbage", program: b.tools.store, args: []string{"--gc", "--print-dead"}})
	if err != nil {
		return StoreSpace{}, err
	}
	isDead := map[string]bool{}
	for path := range strings.FieldsSeq(dead) {
		isDead[path] = true
	}

	args := []string{"path-info", "--extra-experimental-features", "nix-command", "--all", "--size"}
	sizes, err := b.commandOutput(ctx, command{what: "the listing of the store", program: b.tools.nix, args: args})
	if err != nil {
		return StoreSpace{}, err
	}

	for line := range strings.Lines(sizes) {
		path, size, _ := strings.Cut(line, "\t")
		bytes, err := strconv.ParseUint(strings.TrimSpace(size), 10, 64)
		if err != nil {
			return StoreSpace{}, fmt.Errorf("'nix path-info' has printed %.200q", line)
		}

		if isDead[strings.TrimSpace(path)] {
			space.GarbageBytes += bytes
		} else {
			space.LiveBytes += bytes
		}
	}
	return space, nil
}
