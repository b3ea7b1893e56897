package cluster

import (
	"fmt"
	"io"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// AlertCmd is 'blixard alert'.
type AlertCmd struct {
	List    alertListCmd `cmd:"" aliases:"ls" help:"List the problems that need a person, such as lost hosts, unhealthy VMs and full volumes."`
	Webhook webhookCmd   `cmd:"" help:"Send alerts to a URL, such as that of a chat room."`
}

// NoWebhookNote is for the output of commands, if the cluster has no webhook.
const NoWebhookNote = "To get a message when something fails: blixard alert webhook URL"

type alertListCmd struct{}

func (*alertListCmd) Run(cli *cmdclient.Client) error {
	list, err := cli.API.Alert.ListAlerts(cli.Context(), &blixardv1.ListAlertsRequest{})
	if err != nil {
		return err
	}

	table := output.Table{Head: []string{"TYPE", "SUBJECT", "STATE", "MESSAGE"}, Wide: []string{"NEXT"}}
	for _, alert := range list.Alerts {
		state := "firing"
		if alert.Pending {
			state = "pending"
		}
		table.AddRow(alert.Subject, alert.Type, alert.Subject, state, alert.Message, alert.Advice)
	}
	if len(list.Alerts) > 0 && cli.Format != output.FormatWide {
		table.Notes = append(table.Notes, "'blixard alert list -o wide' shows what to do about each.")
	}
	if !list.HasWebhook {
		table.Notes = append(table.Notes, NoWebhookNote)
	}
	return cli.Print(list, table)
}

// PrintAlerts prints each alert with its next step.
func PrintAlerts(to io.Writer, alerts []*blixardv1.Alert) {
	for _, alert := range alerts {
		fmt.Fprintf(to, "Alert: %s\n  next: %s\n", output.OneLine(alert.Message), output.OneLine(alert.Advice))
	}
}

type webhookCmd struct {
	URL    string `arg:"" optional:"" help:"URL that gets a POST request with JSON. A test message is sent at once."`
	Remove bool   `help:"Send no more alerts."`
}

func (c *webhookCmd) Run(cli *cmdclient.Client) error {
	if hasURL := c.URL != ""; hasURL == c.Remove {
		return failure.Usagef("give either a URL or --remove")
	}

	result := "The webhook has accepted a test message, and gets all alerts from now on.\n"
	if c.Remove {
		result = "The webhook is removed.\n"
	}
	return cli.RunChange(func(id string) error {
		response, err := cli.API.Alert.SetWebhook(cli.Context(), &blixardv1.SetWebhookRequest{RequestId: id, Url: c.URL})
		if err != nil {
			return err
		}
		return cli.PrintText(response, "", result)
	})
}
