package oldservice

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/durable"
)

// record is the owner of a block. Each file of the block has it, so that any of them is enough to list and lift the block.
type record struct {
	Directory string `json:"directory"`
	VM        string `json:"vm"`
	UID       string `json:"uid"`
	ClusterID string `json:"cluster"`
}

const (
	// dropInName sorts last, because a later drop-in can reset the conditions.
	dropInName = "zz-blixard-block.conf"
	fileHead   = "# Blixard has taken this VM over from microvm.nix. 'blixard node unblock' lifts the block.\n# "
)

// text returns the content of the files of a block. JSON has no line break, so a name can't end the comment.
func (r record) text(dropInDir string) []byte {
	encoded, _ := json.Marshal(r) // all fields are strings
	return fmt.Appendf(nil, "%s%s\n[Unit]\nConditionPathExists=!%s/%%n.d/%s\n", fileHead, encoded, dropInDir, dropInName)
}

// errNoRecord is the error for a file that Blixard has not written, such as one that a user has created with touch.
var errNoRecord = errors.New("not a file of a block")

func readRecord(path string) (r record, _ error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return r, err
	}

	encoded, _, _ := strings.Cut(strings.TrimPrefix(string(text), fileHead), "\n")
	if json.Unmarshal([]byte(encoded), &r) != nil || r.Directory == "" {
		return r, errNoRecord
	}
	return r, nil
}

// writeIfChanged leaves a file alone that has the text, because systemd asks for a reload after each change. An earlier
// daemon may have ended before its sync.
func writeIfChanged(path string, text []byte) (hasChanged bool, _ error) {
	if present, err := os.ReadFile(path); err == nil && bytes.Equal(present, text) {
		return false, durable.SyncDir(filepath.Dir(path))
	}
	if err := durable.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return false, err
	}
	return true, durable.WriteFile(path, text, 0o644)
}

// removeIfPresent deletes a file durably. It looks first, because a read-only file system refuses to delete a missing one too.
func removeIfPresent(path string) (wasPresent bool, _ error) {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err := os.Remove(path); err != nil {
		return true, err
	}
	return true, durable.SyncDir(filepath.Dir(path))
}
