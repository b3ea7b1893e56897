package cmdclient

import "fmt"

// PurgeFlag is the flag of each command that deletes volumes or disks.
type PurgeFlag struct {
	Purge bool `help:"Delete the data at once, instead of moving them to the trash."`
}

// DeletionQuestion returns the question whether to delete an object, such as "volume data".
func (f PurgeFlag) DeletionQuestion(object string) string {
	if f.Purge {
		return "Permanently delete " + object + "?"
	}
	return "Delete " + object + "?"
}

// MentionTrash tells the user where deleted data are. It omits how long they stay, because that is a setting, and a full
// host shortens the time. The line goes to standard error, because the standard output of 'volume rm' is that of Docker.
func (cli *Client) MentionTrash() {
	fmt.Fprintln(cli.Err, "Deleted data go to the trash, which 'blixard disk list --trash' shows.")
}
