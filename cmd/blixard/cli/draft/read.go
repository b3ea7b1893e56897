package draft

import (
	"io"
	"os"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

const maxSpecFile = 4 << 20

// ReadSpecs returns the drafts of a spec file; "-" is standard input.
func ReadSpecs(path string, stdin io.Reader) (drafts []*VM, err error) {
	content, name, dir, err := readFile(path, stdin)
	if err != nil {
		return nil, err
	}

	vms, err := specfile.Read(name, content)
	for _, vm := range vms {
		drafts = append(drafts, &VM{VM: *vm, dir: dir})
	}
	return drafts, err
}

// ReadMessage fills m from a file with one document, and gives its references to d.
func ReadMessage(path string, stdin io.Reader, d *VM, m proto.Message) error {
	content, name, dir, err := readFile(path, stdin)
	if err != nil {
		return err
	}

	d.dir = dir
	d.References, err = specfile.ReadMessage(name, content, m)
	return err
}

// readFile returns the content of a file, its name for errors, and its directory.
func readFile(path string, stdin io.Reader) (content []byte, name, dir string, err error) {
	in := stdin
	name = "standard input"
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, "", "", failure.Usagef("%v", err)
		}
		defer f.Close()
		in = f
		name = path
		dir = filepath.Dir(path)
	}

	content, err = io.ReadAll(io.LimitReader(in, maxSpecFile+1))
	if err != nil {
		return nil, "", "", failure.Usagef("%s: %v", name, err)
	}
	if len(content) > maxSpecFile {
		return nil, "", "", failure.Usagef("%s is larger than the limit of %s for specs", name, output.Bytes(maxSpecFile))
	}
	return content, name, dir, nil
}
