package draft

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/sheetfile"
)

// openLocal opens the local file that r refers to. Files for a mount are packed first, and note
// then names those that are left out.
func (r ref) openLocal() (f *os.File, note string, err error) {
	path := r.localPath()
	switch {
	case r.InCluster:
		return nil, "", fs.ErrNotExist
	case r.Parts != nil:
		return packBundle(r.Parts)
	case r.File != nil:
		return packFile(r.File)
	case r.Field == Files:
		return packFiles(path)
	}

	f, err = OpenRegular(path)
	if err != nil {
		return nil, "", err
	}
	if sheetfile.Is(f) {
		_ = f.Close()
		return nil, "", sheetfile.Refusal(path, "the upload")
	}
	if err := checkSize(f, maxFileBytes[r.Field]); err != nil {
		_ = f.Close()
		return nil, "", err
	}
	return f, "", nil
}

// checkSize rejects a file with more than maxBytes, unless that is 0.
func checkSize(f *os.File, maxBytes int64) error {
	if maxBytes == 0 {
		return nil
	}

	info, err := f.Stat()
	if err != nil {
		return err
	}
	if info.Size() > maxBytes {
		return fmt.Errorf("%s has %s, and the limit is %s", f.Name(), output.Bytes(uint64(info.Size())), output.Bytes(uint64(maxBytes)))
	}
	return nil
}

// ScratchFile returns an unlinked temporary file.
func ScratchFile() (*os.File, error) {
	f, err := os.CreateTemp("", "blixard-")
	if errors.Is(err, fs.ErrNotExist) {
		// The cause is not wrapped, because callers would take it for a missing input.
		return nil, fmt.Errorf("the directory %s does not exist: create it, or change TMPDIR", os.TempDir())
	}
	if err != nil {
		return nil, err
	}
	_ = os.Remove(f.Name()) // the file is usable even if it keeps its name
	return f, nil
}
