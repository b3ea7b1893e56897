package backup

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/sheetfile"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/sheet"
	"github.com/blixard/blixard/vmm/durable"
)

const standardOutput = "-"

type sheetCmd struct {
	File string `arg:"" optional:"" help:"File to write, or - for standard output (default ~/.config/blixard/recovery-sheet.txt)."`
}

func (c *sheetCmd) Run(cli *cmdclient.Client) error { return writeSheet(cli, c.File) }

// checkSheetPath returns an error if writeSheet could not create a file.
func checkSheetPath(path string) error {
	if path == standardOutput {
		return nil
	}
	path, err := orDefaultPath(path)
	if err != nil {
		return err
	}
	file, err := backupfile.Create(path)
	if err != nil {
		return err
	}
	return file.Close()
}

// orDefaultPath returns a path that the user has named. For "", it returns the default one, and creates its directory.
func orDefaultPath(named string) (string, error) {
	if named != "" {
		return named, nil
	}
	path, err := sheetfile.DefaultPath()
	if err != nil {
		return "", err
	}

	if err := durable.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return "", &failure.Failure{
			Code: failure.ExitError,
			What: "cannot write " + path,
			Why:  err.Error(),
			Next: "name another file for the sheet, or - for standard output",
		}
	}
	return path, nil
}

func writeSheet(cli *cmdclient.Client, path string) error {
	content, err := cli.API.Backup.GetRecoverySheet(cli.Context(), &blixardv1.GetRecoverySheetRequest{})
	if err != nil {
		return err
	}
	if path == standardOutput {
		return cli.PrintText(content, "", string(sheet.Format(content)))
	}

	path, err = orDefaultPath(path)
	if err != nil {
		return err
	}
	path = choosePath(path, content)
	file, err := backupfile.Create(path)
	if err != nil {
		return err
	}
	defer file.Close() // Commit syncs the file, and without it the file is discarded
	if _, err := file.Write(sheet.Format(content)); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if err := file.Commit(); err != nil {
		return err
	}

	fmt.Fprintf(cli.Err, "Store %s away from these machines. Nobody can read the backups without it.\n", path)
	if isInGitTree(path) {
		fmt.Fprintf(cli.Err, "Warning: %s is inside a Git repository, and contains the password. Move it before your next 'git add'.\n", path)
	}
	return nil
}

func isInGitTree(path string) bool {
	return exec.Command("git", "-C", filepath.Dir(path), "rev-parse", "--show-toplevel").Run() == nil
}

// choosePath returns wanted, or else a numbered path beside it. An existing file may have the only password of older backups.
func choosePath(wanted string, content *blixardv1.RecoverySheet) string {
	extension := filepath.Ext(wanted)
	path := wanted
	for number := 2; !mayReplace(path, content); number++ {
		path = fmt.Sprintf("%s-%d%s", strings.TrimSuffix(wanted, extension), number, extension)
	}
	return path
}

func mayReplace(path string, content *blixardv1.RecoverySheet) bool {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return true // the write reports any real problem
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return false
	}
	old, err := sheet.Parse(text)
	if err != nil {
		return false
	}

	isSamePlace := old.ClusterId == content.ClusterId && old.Target == content.Target
	return isSamePlace && old.Credentials.Password == content.Credentials.GetPassword()
}
