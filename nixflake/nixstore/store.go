// Package nixstore moves paths between Nix stores, with the program nix-store. It runs on clients and on hosts.
//
// A transfer has three steps. The sender lists the closure of a store path, the receiver returns the paths that it lacks,
// and the sender exports only those. A garbage collection at the receiver may remove a path between the steps. The
// import then fails with [ErrIncomplete], and the transfer begins again.
package nixstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
)

const (
	// MaxPaths limits a closure. The derivation of a NixOS system has about 10,000 paths.
	MaxPaths = 200_000
	// PathsPerMessage is how many paths of the greatest length fit into a request.
	PathsPerMessage = 2000
	// Attempts is how often a transfer begins before ErrIncomplete is its result.
	Attempts = 3
	// EmptyExport is an export without paths.
	EmptyExport = "\x00\x00\x00\x00\x00\x00\x00\x00"

	maxPathBytes = 1024
)

// ErrIncomplete means that a store lacks a path which the sender has left out.
var ErrIncomplete = errors.New("the closure is incomplete, perhaps because of a garbage collection")

// pathPattern matches the store's directory, a hash in Nix's base 32, and a name.
var pathPattern = regexp.MustCompile(`^(/[A-Za-z0-9_+][A-Za-z0-9._+-]*)+/[0-9abcdfghijklmnpqrsvwxyz]{32}-[A-Za-z0-9+._?=-]{1,211}$`)

// IsPath reports whether s has the form of a store path, in any store directory.
func IsPath(s string) bool { return len(s) <= maxPathBytes && pathPattern.MatchString(s) }

// CheckPaths returns an error unless each string is a store path. That keeps other files and options away from Nix.
func CheckPaths(paths ...string) error {
	for _, path := range paths {
		if !IsPath(path) {
			return fmt.Errorf("%.120q is not a path in a Nix store", path)
		}
	}
	return nil
}

// Store is a Nix store.
type Store struct {
	// Run runs nix-store to its end. The error has the message of Nix.
	Run func(ctx context.Context, args []string, stdin io.Reader, stdout io.Writer) error
}

// Local returns the store that a nix-store program uses with the environment of this process.
func Local(program string) Store {
	return Store{Run: func(ctx context.Context, args []string, stdin io.Reader, stdout io.Writer) error {
		var stderr bytes.Buffer
		cmd := exec.CommandContext(ctx, program, args...)
		cmd.Stdin = stdin
		cmd.Stdout = stdout
		cmd.Stderr = &stderr

		err := cmd.Run()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			return fmt.Errorf("nix-store %s: %w: %.2000s", args[0], err, bytes.TrimSpace(stderr.Bytes()))
		}
		return nil
	}}
}

// runWith runs an operation on paths. They go through stdin, because a closure can exceed the limit for arguments.
func (s Store) runWith(ctx context.Context, paths []string, stdout io.Writer, args ...string) error {
	if err := CheckPaths(paths...); err != nil {
		return err
	}
	return s.Run(ctx, append(args, "--stdin"), strings.NewReader(strings.Join(paths, "\n")), stdout)
}

// Query runs an operation of nix-store on any number of paths, and returns the words that it prints.
func (s Store) Query(ctx context.Context, paths []string, args ...string) ([]string, error) {
	if len(paths) == 0 {
		return nil, nil
	}

	var out strings.Builder
	if err := s.runWith(ctx, paths, &out, args...); err != nil {
		return nil, err
	}
	return strings.Fields(out.String()), nil
}

// Closure returns a store path and all that it depends on. Each path comes after its dependencies.
func (s Store) Closure(ctx context.Context, storePath string) ([]string, error) {
	return s.Query(ctx, []string{storePath}, "--query", "--requisites")
}

// Missing returns those of the paths that the store does not have, in their order.
func (s Store) Missing(ctx context.Context, paths []string) ([]string, error) {
	return s.Query(ctx, paths, "--check-validity", "--print-invalid")
}

// Size returns the bytes of the paths, without those of their dependencies.
func (s Store) Size(ctx context.Context, paths []string) (total uint64, _ error) {
	sizes, err := s.Query(ctx, paths, "--query", "--size")
	if err != nil {
		return 0, err
	}

	for _, text := range sizes {
		size, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return 0, fmt.Errorf("nix-store prints %.120q as the size of a path", text)
		}
		total += size
	}
	return total, nil
}

// Export writes the paths in the format that `nix-store --import` reads. The list may be empty.
func (s Store) Export(ctx context.Context, paths []string, w io.Writer) error {
	return s.runWith(ctx, paths, w, "--export")
}
