package draft

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/rpc/api/nixsyntax"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/vmm/durable"
)

// RenderFlake writes the flake of a VM to dir. An empty uid stands for the name. parser may be nil.
func (d *VM) RenderFlake(ctx context.Context, clusterID, uid string, pins nixflake.Pins, parser *nixsyntax.Parser, dir string) error {
	contents, err := d.ReadLocally()
	if err != nil {
		return err
	}
	if err := d.Validate(); err != nil {
		return err
	}
	if uid == "" {
		uid = d.Name
	}
	files, err := nixflake.Render(clusterID, nixflake.VM{Name: d.Name, UID: uid, Spec: d.Spec}, pins)
	if errors.Is(err, nixflake.ErrSource) {
		return failure.Usagef("the VM is not built by Nix: render needs nixos or flake in the spec")
	}
	if err != nil {
		return err
	}
	for _, f := range files {
		if f.Digest != "" && contents[f.Digest] == nil {
			return failure.Usagef("'vm render' works offline and can't read sha256:%s of a cluster; use the path of the file", f.Digest)
		}
	}
	if parser != nil {
		err := parser.Parse(ctx, nixflake.InlineModules(files))
		var bad *nixsyntax.Error
		if errors.As(err, &bad) {
			return d.Locate(apierr.PublicDetail(bad.Refusal()))
		}
		if err != nil {
			return err
		}
	}
	return WriteFiles(dir, files, contents)
}

// ReadLocally resolves the artifacts of a draft from local files, and returns their contents by
// digest.
func (d *VM) ReadLocally() (map[string][]byte, error) {
	contents := map[string][]byte{}
	for _, r := range d.refs() {
		if strings.HasPrefix(r.Text, "sha256:") {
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
			return nil, r.usageError("the file is larger than %s", output.Bytes(nixflake.MaxPacked))
		}
		sum := sha256.Sum256(b)
		digest := hex.EncodeToString(sum[:])
		r.Target.Digest = digest
		r.Target.SizeBytes = uint64(len(b))
		contents[digest] = b
	}
	return contents, nil
}

// generatedNames are the top-level entries that 'vm render' and 'modules' write. They are replaced
// as a whole, so a module that was removed from the spec also leaves the directory.
var generatedNames = []string{"flake.nix", "flake.lock", "modules", nixflake.ModulesDir, nixflake.SourceDir,
	"flake-module.nix", "checks-module.nix", "core", "profiles", "host"}

// WriteFiles writes files to dir, which must be missing, empty, or the output of an earlier call.
func WriteFiles(dir string, files []nixflake.File, contents map[string][]byte) error {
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
				return durable.WriteFileWithParents(filepath.Join(path, filepath.FromSlash(name)), content, mode)
			})
		case f.Digest != "":
			err = durable.WriteFileWithParents(path, contents[f.Digest], 0o644)
		default:
			err = durable.WriteFileWithParents(path, []byte(f.Text), 0o644)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
