package draft

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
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

	for _, file := range files {
		if file.Digest != "" && contents[file.Digest] == nil {
			return failure.Usagef("'vm render' works offline and can't read sha256:%s of a cluster; use the path of the file", file.Digest)
		}
	}
	if parser != nil {
		if err := d.checkSyntax(ctx, parser, files); err != nil {
			return err
		}
	}

	return WriteFiles(dir, files, contents)
}

// checkSyntax parses the inline modules of a rendered flake. A syntax error gets the line of the spec file.
func (d *VM) checkSyntax(ctx context.Context, parser *nixsyntax.Parser, files []nixflake.File) error {
	err := parser.Parse(ctx, nixflake.InlineModules(files))
	if syntaxErr, ok := errors.AsType[*nixsyntax.Error](err); ok {
		return d.Locate(apierr.PublicDetail(syntaxErr.Refusal()))
	}
	return err
}

// ReadLocally resolves the artifacts of a draft from local files, and returns their contents by
// digest.
func (d *VM) ReadLocally() (map[string][]byte, error) {
	contents := map[string][]byte{}
	for _, r := range d.refs() {
		content, err := r.readLocal()
		if err != nil {
			return nil, r.usageError("%v", err)
		}

		sum := sha256.Sum256(content)
		digest := hex.EncodeToString(sum[:])
		r.Target.Digest = digest
		r.Target.SizeBytes = uint64(len(content))
		contents[digest] = content
	}
	return contents, nil
}

// readLocal returns the content of the local file that r refers to.
func (r ref) readLocal() ([]byte, error) {
	if strings.HasPrefix(r.Text, "sha256:") {
		return nil, errors.New("'vm render' works offline and can't read images of a cluster; use the path of the file")
	}
	f, _, err := r.openLocal()
	if err != nil {
		return nil, err
	}
	defer f.Close()

	content, err := io.ReadAll(io.LimitReader(f, nixflake.MaxPacked+1))
	if err != nil {
		return nil, err
	}
	if len(content) > nixflake.MaxPacked {
		return nil, errors.New("the file is larger than " + output.Bytes(nixflake.MaxPacked))
	}
	return content, nil
}

// generatedNames are the top-level entries that 'vm render' and 'modules' write. They are replaced
// as a whole, so a module that was removed from the spec also leaves the directory.
var generatedNames = []string{"flake.nix", "flake.lock", "modules", nixflake.ModulesDir, nixflake.SourceDir,
	"flake-module.nix", "checks-module.nix", "core", "profiles", "host"}

// WriteFiles writes files to dir, which must be missing, empty, or the output of an earlier call.
func WriteFiles(dir string, files []nixflake.File, contents map[string][]byte) error {
	if err := removeEarlierOutput(dir); err != nil {
		return err
	}

	for _, file := range files {
		var err error
		path := filepath.Join(dir, filepath.FromSlash(file.Path))
		switch {
		case file.Unpack:
			err = unpackTo(path, contents[file.Digest])
		case file.Digest != "":
			err = durable.WriteFileWithParents(path, contents[file.Digest], 0o644)
		default:
			err = durable.WriteFileWithParents(path, []byte(file.Text), 0o644)
		}
		if err != nil {
			return fmt.Errorf("write %s of the flake: %w", file.Path, err)
		}
	}
	return nil
}

// removeEarlierOutput removes the generatedNames from dir. It refuses a directory that WriteFiles has not filled.
func removeEarlierOutput(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return failure.Usagef("read the output directory: %v", err)
	}
	if len(entries) == 0 {
		return nil
	}

	flake, err := os.ReadFile(filepath.Join(dir, "flake.nix"))
	if err != nil || !nixflake.IsGenerated(flake) {
		return failure.Usagef("%s is not empty: use a new or empty directory", dir)
	}

	for _, name := range generatedNames {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return fmt.Errorf("remove the earlier output: %w", err)
		}
	}
	return nil
}

// unpackTo writes the files of a packed flake to dir.
func unpackTo(dir string, packed []byte) error {
	return nixflake.Unpack(bytes.NewReader(packed), func(name string, executable bool, content []byte) error {
		mode := fs.FileMode(0o644)
		if executable {
			mode = 0o755
		}
		path := filepath.Join(dir, filepath.FromSlash(name))
		return durable.WriteFileWithParents(path, content, mode)
	})
}
