package draft

import (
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

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/rpc/api/nixsyntax"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/vmm/durable"
)

// RenderFlake writes the flake of a VM to dir. An empty uid stands for the name. parser may be nil.
func (d *VM) RenderFlake(ctx context.Context, clusterID, uid string, pins nixflake.Pins, parser *nixsyntax.Parser, dir string) error {
	if d.Spec.GetFlake() != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "the VM has a flake of its own, so there is none to write",
			Next: "'nix build' builds that flake; 'blixard vm get " + d.Name + " --spec' shows the derivation of an existing VM",
		}
	}
	if d.Spec.GetNixos() == nil {
		return failure.Usagef("the VM is not built by Nix: render needs nixos in the spec")
	}
	contents, err := d.readLocally()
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

// readLocally resolves the artifacts of a draft from local files, and returns their contents by
// digest.
func (d *VM) readLocally() (map[string][]byte, error) {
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

	return io.ReadAll(f) // openLocal limits the size of a module
}

// generatedNames are the top-level entries that 'vm render' and 'modules' write. They are replaced
// as a whole, so a module that was removed from the spec also leaves the directory.
var generatedNames = []string{"flake.nix", "flake.lock", "modules", nixflake.ModulesDir,
	"flake-module.nix", "checks-module.nix", "core", "profiles", "host"}

// WriteFiles writes files to dir, which must be missing, empty, or the output of an earlier call.
func WriteFiles(dir string, files []nixflake.File, contents map[string][]byte) error {
	if err := removeEarlierOutput(dir); err != nil {
		return err
	}

	for _, file := range files {
		content := []byte(file.Text)
		if file.Digest != "" {
			content = contents[file.Digest]
		}
		if err := durable.WriteFileWithParents(filepath.Join(dir, filepath.FromSlash(file.Path)), content, 0o644); err != nil {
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
