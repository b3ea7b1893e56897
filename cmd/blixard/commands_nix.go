package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// These commands write the input for Nix without contacting a cluster. The files that a spec refers
// to are read locally, and written where the daemon would put them.

func (c *VMRenderCmd) Run(g *Globals, t *terminal, ctx *runContext) error {
	dir, err := g.outputDir()
	if err != nil {
		return err
	}
	drafts, err := readSpecs(c.File, t.in)
	if err != nil {
		return err
	}
	pins := nixflake.Pins{Nixpkgs: c.Nixpkgs, FlakeParts: c.FlakeParts, Microvm: c.Microvm, Modules: c.BlixardModules}
	if c.Lock != "" {
		b, err := os.ReadFile(c.Lock)
		if err != nil {
			return failure.Usagef("--lock: %v", err)
		}
		pins.Lock = string(b)
	}
	parser := daemon.FindParser(c.Nix, slog.New(slog.DiscardHandler))
	if c.Nix != "" && parser == nil {
		return failure.Usagef("--nix %s: there is no nix-instantiate beside it", c.Nix)
	}
	for _, d := range drafts {
		to := dir
		if len(drafts) > 1 {
			to = filepath.Join(dir, d.name)
		}
		if err := c.renderDraft(ctx, d, pins, parser, to); err != nil {
			return fmt.Errorf("VM %s: %w", d.name, err)
		}
		fmt.Fprintf(t.out, "%s: nix build '%s#packages.x86_64-linux.%s'\n", d.name, "path:"+to, d.name)
	}
	return nil
}

func (c *VMRenderCmd) renderDraft(ctx context.Context, d *draft, pins nixflake.Pins, parser *daemon.Parser, dir string) error {
	contents, err := d.readLocally()
	if err != nil {
		return err
	}
	if bad := vmspec.ValidateVM(d.name, d.spec); bad != nil {
		return validationFailure(bad)
	}
	uid := c.UID
	if uid == "" {
		uid = d.name
	}
	files, err := nixflake.Render(c.ClusterID, nixflake.VM{Name: d.name, UID: uid, Spec: d.spec}, pins)
	if errors.Is(err, nixflake.ErrSource) {
		return failure.Usagef("the VM is not built by Nix: render needs nixos or flake in the spec")
	}
	if err != nil {
		return err
	}
	if parser != nil {
		err := parser.Parse(ctx, nixflake.InlineModules(files))
		var bad *daemon.SyntaxError
		if errors.As(err, &bad) {
			return validationFailure(bad.Refusal())
		}
		if err != nil {
			return err
		}
	}
	return writeFiles(dir, files, contents)
}

// validationFailure converts the error of a local validation to a usage failure.
func validationFailure(e *logv1.Error) *failure.Failure {
	return &failure.Failure{Code: failure.ExitUsage, What: e.GetField() + ": " + e.GetMessage(), Next: e.GetAdvice()}
}

func (c *ModulesCmd) Run(g *Globals, t *terminal) error {
	dir, err := g.outputDir()
	if err != nil {
		return err
	}
	if err := writeFiles(dir, nixflake.Modules, nil); err != nil {
		return err
	}
	fmt.Fprintf(t.out, "%s: %d files; use it as a flake input with blixard.url = \"path:%s\"\n", dir, len(nixflake.Modules), dir)
	return nil
}

// A folderWriter is a command whose -o is an output directory instead of a format.
type folderWriter interface{ writesFolder() }

func (*VMRenderCmd) writesFolder() {}
func (*ModulesCmd) writesFolder()  {}

// outputDir returns the absolute path of the directory in -o.
func (g *Globals) outputDir() (string, error) {
	if g.Output == defaultOutput {
		return "", failure.Usagef("the output directory is missing: -o DIR")
	}
	return filepath.Abs(g.Output)
}

// readLocally resolves the artifacts of a draft from local files, and returns their contents by
// digest.
func (d *draft) readLocally() (map[string][]byte, error) {
	contents := map[string][]byte{}
	for _, r := range d.refs {
		if strings.HasPrefix(r.text, "sha256:") {
			return nil, r.usageError("'vm render' works offline and can't read images of a cluster; use the path of the file")
		}
		f, _, err := r.openLocal()
		if err != nil {
			return nil, r.usageError("%v", err)
		}
		b, err := io.ReadAll(io.LimitReader(f, nixflake.MaxPacked+1))
		f.Close()
		if err != nil {
			return nil, r.usageError("%v", err)
		}
		if len(b) > nixflake.MaxPacked {
			return nil, r.usageError("it is larger than %s", bytesText(nixflake.MaxPacked))
		}
		sum := sha256.Sum256(b)
		digest := hex.EncodeToString(sum[:])
		r.setDigest(digest, uint64(len(b)))
		contents[digest] = b
	}
	return contents, nil
}

// generatedNames are the top-level entries that 'vm render' and 'modules' write. They are replaced
// as a whole, so a module that was removed from the spec also leaves the directory.
var generatedNames = []string{"flake.nix", "flake.lock", "modules", nixflake.ModulesDir, nixflake.SourceDir,
	"flake-module.nix", "checks-module.nix", "core", "profiles", "host"}

// writeFiles writes files to dir, which must be missing, empty, or the output of an earlier call.
func writeFiles(dir string, files []nixflake.File, contents map[string][]byte) error {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return failure.Usagef("%v", err)
	}
	if len(entries) > 0 {
		b, err := os.ReadFile(filepath.Join(dir, "flake.nix"))
		if err != nil || !nixflake.IsGenerated(b) {
			return failure.Usagef("%s is not empty: use a new or empty directory", dir)
		}
		for _, name := range generatedNames {
			if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
				return err
			}
		}
	}
	for _, f := range files {
		path := filepath.Join(dir, filepath.FromSlash(f.Path))
		switch {
		case f.Unpack:
			err = nixflake.Unpack(bytes.NewReader(contents[f.Digest]), func(name string, executable bool, content []byte) error {
				mode := fs.FileMode(0o644)
				if executable {
					mode = 0o755
				}
				return daemon.WriteFile(filepath.Join(path, filepath.FromSlash(name)), content, mode)
			})
		case f.Digest != "":
			err = daemon.WriteFile(path, contents[f.Digest], 0o644)
		default:
			err = daemon.WriteFile(path, []byte(f.Text), 0o644)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
