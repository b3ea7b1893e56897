package draft

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// maxTextBytes limits each file that a command reads into memory, such as a spec file or a file of variables.
const maxTextBytes = 4 << 20

// ReadText returns all of r, which may be endless, or an error if it exceeds maxTextBytes. name is for that error.
func ReadText(r io.Reader, name string) ([]byte, error) {
	content, err := io.ReadAll(io.LimitReader(r, maxTextBytes+1))
	if len(content) > maxTextBytes {
		return nil, fmt.Errorf("%s is larger than the limit of %s", name, output.Bytes(maxTextBytes))
	}
	return content, err
}

// ReadTextFile is ReadText for a path that the user has named, which may be a pipe.
func ReadTextFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadText(f, path)
}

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
	if path == "-" {
		name = "standard input"
		content, err = ReadText(stdin, name)
	} else {
		name = path
		dir = filepath.Dir(path)
		content, err = ReadTextFile(path)
	}
	if err != nil {
		return nil, "", "", failure.Usagef("%v", err)
	}
	return content, name, dir, nil
}
