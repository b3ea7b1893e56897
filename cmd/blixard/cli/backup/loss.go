package backup

import (
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type acceptLossCmd struct{}

func (*acceptLossCmd) Run(cli *cmdclient.Client) error {
	seen, err := cli.API.Backup.GetBackupStatus(cli.Context(), &blixardv1.GetBackupStatusRequest{})
	if err != nil {
		return err
	}
	if alert := lossAlert(seen); alert != nil {
		fmt.Fprintf(cli.Err, "Alert: %s.\n", output.OneLine(alert.Message))
	}
	if !cli.CanConfirm() {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "accept-loss needs a confirmation",
			Why:  "the pruning then deletes data that may still be recovered",
			Next: "blixard backup accept-loss -y",
		}
	}
	if err := cli.Confirm("Let the pruning delete what is left of the missing backups?"); err != nil {
		return err
	}

	return cli.RunChange(func(id string) error {
		status, err := cli.API.Backup.AcceptBackupLoss(cli.Context(), &blixardv1.AcceptBackupLossRequest{RequestId: id, SeenRevision: seen.Revision})
		if err != nil {
			return err
		}
		return cli.PrintText(status, "", "The missing backups are given up.\n")
	})
}

// lossAlert returns the alert about missing backups, or nil.
func lossAlert(status *blixardv1.BackupStatus) *blixardv1.Alert {
	for _, alert := range status.Alerts {
		if alert.Type == "BackupMissing" {
			return alert
		}
	}
	return nil
}

// checkNoneMissing returns an error if the cluster has found that backups are missing.
func checkNoneMissing(cli *cmdclient.Client) error {
	status, err := cli.API.Backup.GetBackupStatus(cli.Context(), &blixardv1.GetBackupStatusRequest{})
	if err != nil {
		return err
	}

	alert := lossAlert(status)
	if alert == nil {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitError,
		What: "the new backups are saved, but earlier ones have vanished",
		Why:  output.OneLine(alert.Message),
		Next: alert.Advice,
	}
}
