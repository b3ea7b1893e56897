package backup

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/guest/archive"
)

// restoreShare copies one share of a backup into the directory of --to, with the rights of this process.
func (c *restoreCmd) restoreShare(cli *cmdclient.Client, choice *blixardv1.RestoreBackupRequest) error {
	if c.Name != "" || choice.Node != "" {
		return failure.Usagef("--to can't be combined with --name or --node, because it only copies files to this machine")
	}
	if err := checkEmpty(c.To); err != nil {
		return err
	}
	req := &blixardv1.ReadShareRequest{Name: choice.Name, Kind: choice.Kind, Time: choice.Time, BackupIds: choice.BackupIds, ValidateOnly: c.DryRun}
	if c.Share != "" {
		path, err := filepath.Abs(c.Share)
		if err != nil {
			return err
		}
		req.Path = path
	}

	resume := cli.SuspendTimeout()
	defer resume()
	stream, err := cli.API.Restore.ReadShare(cli.Context(), req)
	if err != nil {
		return err
	}
	defer stream.Close()
	if !stream.Receive() {
		return cmp.Or(stream.Err(), io.ErrUnexpectedEOF)
	}

	item := stream.Msg().GetItem()
	if item == nil {
		return errors.New("the server has not described the share")
	}
	item.Name = c.To
	plan := &blixardv1.RestorePlan{Kind: item.Kind, Items: []*blixardv1.RestoreItem{item}}
	if err := printPlan(cli, plan); err != nil {
		return err
	}
	if c.DryRun {
		fmt.Fprintln(cli.Err, dryRunNote)
		return printData(cli, plan)
	}

	progress := cli.NewProgress()
	data := archive.Pipe(func(w io.Writer) error {
		defer progress.Clear()
		for copied := uint64(0); stream.Receive(); {
			if _, err := w.Write(stream.Msg().GetData()); err != nil {
				return err
			}
			copied += uint64(len(stream.Msg().GetData()))
			progress.Set("reading the share: %s", output.Bytes(copied))
		}
		return stream.Err()
	})
	defer data.Close()
	if err := unpackShare(data, c.To, plan); err != nil {
		f := failure.AsFailure(err)
		f.What = output.OneLine(c.To) + " may have only a part of the share: " + f.What
		return f
	}
	return finishRestore(cli, plan)
}

// checkEmpty returns an error unless a directory is missing or empty. A new file system counts as empty.
func checkEmpty(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if slices.ContainsFunc(entries, func(entry fs.DirEntry) bool { return entry.Name() != "lost+found" }) {
		return &failure.Failure{Code: failure.ExitConflict, What: "the directory " + output.OneLine(dir) + " is not empty", Next: "name a new directory"}
	}
	return err
}

// unpackShare fills a directory from the whole stream, and adds what it leaves out to a plan.
func unpackShare(data io.Reader, dir string, plan *blixardv1.RestorePlan) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	leaveOut := func(what, name string) { plan.LeftOut = append(plan.LeftOut, fmt.Sprintf("%s %.200q", what, name)) }
	if err := archive.Unpack(data, dir, archive.Options{KeepOwners: true, OwnersIfPermitted: true, UpdateDirectories: true, LeftOut: leaveOut}); err != nil {
		return err
	}

	_, err := io.Copy(io.Discard, data) // the server verifies the backup up to its end
	return err
}

// checkNothingOmitted returns an error that names the data which a restore or a verification has left out.
func checkNothingOmitted(what string, plan *blixardv1.RestorePlan) error {
	const maxNamed = 5
	omissions := plan.GetOmissions()
	if len(omissions) == 0 {
		return nil
	}

	why := omissions[0].Message
	for _, omission := range omissions[1:min(len(omissions), maxNamed)] {
		why += "; " + omission.Message
	}
	if len(omissions) > maxNamed {
		why += fmt.Sprintf("; and %d more", len(omissions)-maxNamed)
	}
	return &failure.Failure{Code: failure.ExitPartial, What: what, Why: output.OneLine(why), Next: output.OneLine(omissions[0].Advice)}
}
