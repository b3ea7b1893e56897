package backup

import (
	"fmt"
	"os"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type enableCmd struct {
	Target string `arg:"" optional:"" help:"Place of the restic repository (default: the present one)."`

	Schedule    string  `placeholder:"WHEN" help:"A time such as 03:00 or 'sun 03:00', hourly, or an interval such as 'every 6h' (default 03:00)."`
	TimeZone    string  `placeholder:"ZONE" help:"Time zone of the schedules, such as Europe/Berlin (default: that of this machine)."`
	KeepHours   *uint32 `placeholder:"N" help:"Keep all backups of the last N hours (default 24)."`
	KeepDaily   *uint32 `placeholder:"N" help:"Keep the last backup of N days (default 7)."`
	KeepWeekly  *uint32 `placeholder:"N" help:"Keep the last backup of N weeks (default 4)."`
	KeepMonthly *uint32 `placeholder:"N" help:"Keep the last backup of N months (default 6)."`
	Sheet       string  `placeholder:"FILE" help:"File for the recovery sheet, or - for standard output (default ~/.config/blixard/recovery-sheet.txt)."`

	CredentialFlags
}

func (*enableCmd) Help() string {
	return `Each server needs the program restic. The first backup begins at once. Examples:

  export AWS_ACCESS_KEY_ID=... AWS_SECRET_ACCESS_KEY=...
  blixard backup enable s3:https://s3.example.org/blixard
  blixard backup enable sftp:backup@vault.example:blixard --ssh-key backup_ed25519
  blixard backup enable rest:https://vault.example/blixard    # with RESTIC_REST_USERNAME and RESTIC_REST_PASSWORD
  blixard backup enable /mnt/backups                          # a directory of the server that gets the command
  blixard backup enable --schedule 'every 6h'                 # the other settings stay`
}

func (c *enableCmd) Run(cli *cmdclient.Client) error {
	before, err := cli.API.Backup.GetBackupStatus(cli.Context(), &blixardv1.GetBackupStatusRequest{})
	if err != nil {
		return err
	}
	request, err := c.newRequest(cli, before.Settings)
	if err != nil {
		return err
	}
	changesSheet := c.Target != "" || proto.Size(request.Credentials) > 0
	if changesSheet {
		if err := checkSheetPath(c.Sheet); err != nil {
			return err
		}
	}

	status, err := enable(cli, request)
	if err != nil {
		return err
	}
	if cli.Format.IsTable() {
		fmt.Fprint(cli.Out, describeSettings(status))
		printShares(cli, status)
		printGaps(cli.Out, status)
	}

	if changesSheet {
		if err := writeSheet(cli, c.Sheet); err != nil {
			return &failure.Failure{
				Code: failure.ExitError,
				What: "backups are enabled, but the recovery sheet is not written",
				Why:  err.Error(),
				Next: "blixard backup sheet FILE",
			}
		}
	}
	subjects, err := awaitBackups(cli, status)
	if err != nil {
		return err
	}
	return checkComplete(subjects)
}

func enable(cli *cmdclient.Client, request *blixardv1.EnableBackupsRequest) (status *blixardv1.BackupStatus, err error) {
	progress := cli.NewProgress()
	defer progress.Clear()
	progress.Set("opening the repository")

	cli.ExtendTimeout(repositoryTimeout)
	err = cli.RunChange(func(id string) error {
		request.RequestId = id
		status, err = cli.API.Backup.EnableBackups(cli.Context(), request)
		return err
	})
	return status, err
}

// newRequest returns the request for the flags. present is nil if backups were never enabled.
func (c *enableCmd) newRequest(cli *cmdclient.Client, present *blixardv1.BackupSettings) (*blixardv1.EnableBackupsRequest, error) {
	if c.Target == "" && present == nil {
		return nil, &failure.Failure{Code: failure.ExitUsage, What: "the target is missing", Next: "'blixard backup enable --help' has examples"}
	}

	credentials, err := c.readCredentials(cli.Context(), c.Target, present.GetTarget())
	if err != nil {
		return nil, err
	}

	settings := &blixardv1.BackupSettings{
		Target:    c.Target,
		Schedule:  c.Schedule,
		TimeZone:  c.TimeZone,
		Retention: &blixardv1.BackupRetention{Hours: c.KeepHours, Daily: c.KeepDaily, Weekly: c.KeepWeekly, Monthly: c.KeepMonthly},
	}
	if c.TimeZone == "" && present == nil {
		settings.TimeZone = localZone()
	}
	return &blixardv1.EnableBackupsRequest{Settings: settings, Credentials: credentials}, nil
}

// localZone returns the name of this machine's time zone, or "". Package time only calls it Local.
func localZone() string {
	path, _ := os.Readlink("/etc/localtime")
	_, name, _ := strings.Cut(path, "zoneinfo/")
	if name == "Etc/UTC" {
		return ""
	}
	return name
}
