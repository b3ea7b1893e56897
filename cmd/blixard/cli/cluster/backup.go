package cluster

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type saveStateCmd struct {
	File  string `arg:"" help:"File to write, or - for standard output."`
	Stale bool   `help:"Accept data that may be out of date. Works without a quorum."`
}

func (c *saveStateCmd) Run(cli *cmdclient.Client) error {
	if c.File == "-" {
		return DownloadBackup(cli, c.Stale, cli.Out)
	}
	if err := confirmOverwrite(cli.Terminal, c.File); err != nil {
		return err
	}

	header, err := c.writeFile(cli)
	if err != nil {
		return err
	}

	if cli.Format.IsData() {
		return cli.PrintData(header)
	}
	fmt.Fprintf(cli.Out, "%s has the configuration of %s (cluster %s).\nThe file does not include disks or images.\n",
		c.File, DescribeContents(header), header.GetClusterId())
	return nil
}

// writeFile downloads the backup, and gives the file its name only after reading all of it again.
func (c *saveStateCmd) writeFile(cli *cmdclient.Client) (*blixardv1.ClusterBackup, error) {
	f, err := backupfile.Create(c.File)
	if err != nil {
		return nil, err
	}
	defer f.Close() // Commit syncs the file, and without it the file is discarded
	if err := DownloadBackup(cli, c.Stale, f); err != nil {
		return nil, err
	}

	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, fmt.Errorf("verify the file: %w", err)
	}
	header, err := backupfile.VerifyCluster(f)
	if err != nil {
		return nil, err
	}
	return header, f.Commit()
}

// confirmOverwrite returns an error if path is a directory, or a file that the user does not agree
// to overwrite.
func confirmOverwrite(t *output.Terminal, path string) error {
	info, err := os.Stat(path)
	switch {
	case err != nil: // the write reports any real problem
		return nil
	case info.IsDir():
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: path + " is a directory",
			Why:  "the state is saved in a single file",
			Next: advice.Blixard("cluster", "save-state", advice.Path(filepath.Join(path, "cluster.state"))).String(),
		}
	case t.Yes:
		return nil
	case !t.IsInteractive():
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: path + " exists",
			Why:  "the file may be the only saved state of this cluster",
			Next: "use another file name, or overwrite the file with -y",
		}
	}
	return t.Confirm("Overwrite " + path + "?")
}

// DownloadBackup streams a backup of the cluster from a server to a writer.
func DownloadBackup(cli *cmdclient.Client, stale bool, to io.Writer) error {
	stream, err := cli.API.Cluster.BackupCluster(cli.Context(), &blixardv1.BackupClusterRequest{Stale: stale})
	if err != nil {
		return err
	}
	defer stream.Close()

	for stream.Receive() {
		if _, err := to.Write(stream.Msg().GetData()); err != nil {
			return writeFailure("backup", err)
		}
	}
	return stream.Err()
}

// writeFailure returns the failure for an error while a download is written.
func writeFailure(what string, err error) error {
	return &failure.Failure{
		Code: failure.ExitError,
		What: "cannot write the " + what,
		Why:  err.Error(),
		Next: "free some space, or use another file",
	}
}

// DescribeContents returns the numbers of VMs and nodes in a backup.
func DescribeContents(h *blixardv1.ClusterBackup) string {
	return output.Count(int(h.GetVmCount()), "VM") + " on " + output.Count(len(h.GetNodes()), "node")
}
