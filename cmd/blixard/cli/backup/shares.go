package backup

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// measureTimeout is longer than a server takes for MeasureShares.
const measureTimeout = time.Minute

// MeasureShares returns the shares that the backups of some specs would contain, or those of all VMs for nil. The sizes
// only inform, so an error leaves the result empty.
func MeasureShares(cli *cmdclient.Client, specs map[string]*blixardv1.VMSpec) []*blixardv1.MeasuredShare {
	progress := cli.NewProgress()
	defer progress.Clear()
	progress.Set("measuring the shares")

	cli.ExtendTimeout(measureTimeout)
	resp, _ := cli.API.Backup.MeasureShares(cli.Context(), &blixardv1.MeasureSharesRequest{Vms: specs})
	return resp.GetShares()
}

// DescribeShare returns a sentence about a share in the backups.
func DescribeShare(share *blixardv1.MeasuredShare) string {
	if share.Problem != "" {
		return output.OneLine(fmt.Sprintf("The backups of %s can't contain the share %s now: %s.", share.Vm, share.Path, share.Problem))
	}

	size := "size not known yet"
	if share.SizeBytes != nil {
		size = output.Bytes(*share.SizeBytes)
	}
	return output.OneLine(fmt.Sprintf("The backups of %s contain the share %s (%s).", share.Vm, share.Path, size))
}

func printShares(cli *cmdclient.Client, status *blixardv1.BackupStatus) {
	if !slices.ContainsFunc(status.Subjects, func(subject *blixardv1.BackupSubject) bool { return len(subject.Shares) > 0 }) {
		return
	}
	for _, share := range MeasureShares(cli, nil) {
		fmt.Fprintln(cli.Out, DescribeShare(share))
	}
}
