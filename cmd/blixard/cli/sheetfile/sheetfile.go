// Package sheetfile decides where a recovery sheet is written, and finds sheets among the files that a command is about to send.
//
// A sheet opens all backups, so no guest, image or Nix store may get one. Release 0.1.0 wrote the sheet into the working
// directory, which is often a project, and users rename files. So a sheet is recognised by its content.
//
// The file of 'cluster save-state' has the key of the CA, so all functions that look for a sheet also find such a file.
package sheetfile

import (
	"errors"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"regexp"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient/contexts"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/backup/sheet"
)

// DefaultPath returns the absolute path for a sheet beside the user's contexts. Its directory need not exist.
func DefaultPath() (string, error) {
	const name = contexts.SheetPrefix + ".txt"
	if dir := os.Getenv("BLIXARD_CONTEXT_DIR"); dir != "" { // whose parent could be any directory
		return filepath.Abs(filepath.Join(dir, name))
	}

	// sudo may keep the caller's HOME. A directory of root in there would make the caller's next login fail.
	isSudo := os.Geteuid() == 0 && os.Getenv("SUDO_USER") != ""
	config, err := os.UserConfigDir()
	if err == nil && !isSudo {
		return filepath.Abs(filepath.Join(config, "blixard", name))
	}

	account, err := user.Current()
	if err != nil || !filepath.IsAbs(account.HomeDir) {
		return "", &failure.Failure{
			Code: failure.ExitUsage,
			What: "the recovery sheet has no default place, because this user has no home directory",
			Next: "name a file for the sheet, or - for standard output",
		}
	}
	return filepath.Join(account.HomeDir, ".config", "blixard", name), nil
}

// stateLine begins a saved state of any format: see cluster.BackupMagic.
var stateLine = regexp.MustCompile(`^blixard\sbackup\s\d+\n`)

// IsIn reports whether the content of a file is a sheet.
func IsIn(content []byte) bool {
	return stateLine.Match(content) || (len(content) <= sheet.MaxBytes && sheet.IsIn(content))
}

// Is reports whether an open file is a sheet. It does not change the file offset.
func Is(f *os.File) bool {
	head, size := readHead(f)
	return stateLine.Match(head) || (size <= sheet.MaxBytes && sheet.IsIn(head))
}

// readHead returns the first bytes of a regular file, and its size.
func readHead(f *os.File) (head []byte, size int64) {
	const headBytes = 8 << 10 // the password is among the first lines
	info, err := f.Stat()
	if err != nil || !mayBeSheet(info) {
		return nil, 0
	}
	head = make([]byte, headBytes)
	n, _ := f.ReadAt(head, 0) // the caller's own read reports an error
	return head[:n], info.Size()
}

// mayBeSheet also keeps the files of /proc from being read, which have the size 0.
func mayBeSheet(info fs.FileInfo) bool { return info.Mode().IsRegular() && info.Size() > 0 }

// IsAt reports whether a path is a regular file with a sheet. For a file that this user can't read, such as one that
// 'sudo blixard' has written, only the name counts.
func IsAt(path string) bool {
	if info, err := os.Lstat(path); err != nil || !mayBeSheet(info) {
		return false
	}

	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK|unix.O_NOFOLLOW, 0) // the file may have been replaced
	if err != nil {
		hasName, _ := filepath.Match(contexts.SheetPrefix+"*.txt", filepath.Base(path))
		return hasName && errors.Is(err, fs.ErrPermission)
	}
	defer f.Close()
	return Is(f)
}

// AllFiles is the limit with which Find examines every file.
const AllFiles = -1

// Find returns a sheet at or below a path, or "". It follows no link below the path. With a limit, it examines about that many
// files, and begins with those at the top.
func Find(path string, limit int) string {
	if target, err := filepath.EvalSymlinks(path); err == nil && IsAt(target) {
		return path
	}

	for queue := []string{path}; len(queue) > 0; queue = queue[1:] {
		entries, _ := os.ReadDir(queue[0]) // the caller can't send what it can't list
		for _, entry := range entries {
			if limit == 0 {
				return ""
			}
			limit--

			below := filepath.Join(queue[0], entry.Name())
			if entry.IsDir() {
				queue = append(queue, below)
			} else if IsAt(below) {
				return below
			}
		}
	}
	return ""
}

// Refuse returns an error if there is a sheet at or below a path. receiver is as for Refusal.
func Refuse(path, receiver string) error {
	if found := Find(path, AllFiles); found != "" {
		return Refusal(found, receiver)
	}
	return nil
}

// Describe returns what a file is that this package has found, and why it is secret.
func Describe(path string) (noun, why string) {
	if f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0); err == nil {
		defer f.Close()
		if head, _ := readHead(f); stateLine.Match(head) {
			return "the saved cluster state", "the file has the private key of the cluster's CA, and the variables of all VMs"
		}
	}
	return "the recovery sheet", "the sheet has the password of the backups, which contain all data and secrets"
}

// Refusal returns the error for a sheet that a receiver, such as "the image", would get.
func Refusal(path, receiver string) *failure.Failure {
	noun, why := Describe(path)
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: output.OneLine(receiver + " would get " + noun + " " + path),
		Why:  why,
		Next: "move that file to a safe place, such as your password manager, and repeat the command",
	}
}
