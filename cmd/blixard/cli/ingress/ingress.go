// Package ingress has the commands for HTTPS. The ingress is a project with one VM, which these commands deploy.
package ingress

import (
	"archive/tar"
	"cmp"
	"encoding/pem"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/network/caddy"
)

// Cmd is 'blixard ingress'.
type Cmd struct {
	Enable  enableCmd  `cmd:"" help:"Start the ingress, or change its settings. Other settings stay as they are."`
	Status  statusCmd  `cmd:"" help:"Visit each domain, and show its certificate or its problem. Exits with 7 unless all are ready."`
	CA      caCmd      `cmd:"" name:"ca" help:"Print the root certificate of the internal CA, for your browsers."`
	Disable disableCmd `cmd:"" help:"Delete the ingress and its settings. The certificates and the domains are kept."`
}

// findVM returns the VM of the ingress, or nil.
func findVM(cli *cmdclient.Client) (*blixardv1.VM, error) {
	list, err := cli.ListProject(bootspec.IngressProject, false)
	for _, vm := range list.GetVms() {
		if vm.Spec.Service == bootspec.IngressService {
			return vm, nil
		}
	}
	return nil, err
}

type statusCmd struct{}

func (*statusCmd) Run(cli *cmdclient.Client) error {
	ingress, err := getIngress(cli)
	if err != nil {
		return err
	}
	if err := printStatus(cli, ingress); err != nil {
		return err
	}
	cli.WarnAboutIngressPorts(ingress)
	return requireReadyDomains(ingress)
}

// requireReadyDomains returns an error that names each domain that has a problem, or could not be probed.
func requireReadyDomains(ingress *blixardv1.Ingress) error {
	var names []string
	for _, domain := range ingress.Domains {
		if domain.Status == nil || domain.Status.Reason != "" {
			names = append(names, domain.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}

	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "not all domains are ready: " + strings.Join(names, ", "),
		Next: "follow the steps above, and then run 'blixard ingress status' again",
	}
}

// getIngress has the host of the ingress probe each domain.
func getIngress(cli *cmdclient.Client) (*blixardv1.Ingress, error) {
	return cli.API.Ingress.GetIngress(cli.Context(), &blixardv1.GetIngressRequest{})
}

func printStatus(cli *cmdclient.Client, ingress *blixardv1.Ingress) error {
	table := output.Table{
		Head:  []string{"DOMAIN", "SERVICE", "PORT", "REPLICAS", "STATUS", "CERT DAYS LEFT", "CERT ISSUER"},
		Notes: []string{summarize(ingress)},
	}
	for _, domain := range ingress.Domains {
		status := cmp.Or(domain.Status, &blixardv1.DomainStatus{Reason: "Unknown"})
		daysLeft := ""
		if status.ExpireTime != nil {
			daysLeft = fmt.Sprintf("%.1f", time.Until(status.ExpireTime.AsTime()).Hours()/24)
		}
		port := strconv.Itoa(int(domain.Port))
		replicas := strconv.Itoa(int(domain.Replicas))
		table.AddRow(domain.Name, domain.Name, domain.Owner, port, replicas, cmp.Or(status.Reason, "Ready"), daysLeft, status.Issuer)

		if status.Message != "" {
			table.Notes = append(table.Notes, output.OneLine(status.Message), "  next: "+output.OneLine(status.Advice))
		}
	}
	return cli.Print(ingress, table)
}

// summarize returns where visitors reach the ingress, or why they can't.
func summarize(ingress *blixardv1.Ingress) string {
	switch {
	case ingress.Vm == "":
		return cmdclient.NoIngressNote
	case ingress.Message != "":
		return fmt.Sprintf("No domain was visited: %s. See 'blixard vm explain %s'.", output.OneLine(ingress.Message), ingress.Vm)
	case len(ingress.Addresses) > 0:
		return fmt.Sprintf("The ingress runs on %s. Point your domains at %s, or at a router that forwards ports 80 and 443 there.",
			ingress.Node, strings.Join(ingress.Addresses, " and "))
	}
	return fmt.Sprintf("The ingress runs on %s. Point your domains at that host or a floating address, or forward ports 80 and 443 there.", ingress.Node)
}

type caCmd struct{}

func (*caCmd) Run(cli *cmdclient.Client) error {
	vm, err := findVM(cli)
	if err != nil {
		return err
	}
	if settings, err := caddy.SettingsOf(vm.GetSpec()); vm == nil || (err == nil && settings.CA != caddy.InternalCA) {
		return &failure.Failure{Code: failure.ExitNotFound, What: "the internal CA is not in use", Next: "blixard ingress enable --ca internal"}
	}

	content, err := readGuestFile(cli, vm, caddy.RootPath)
	if err != nil {
		return err
	}
	block, _ := pem.Decode(content)
	if block == nil {
		return fmt.Errorf("%s of the ingress is not a certificate", caddy.RootPath)
	}
	root := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: block.Bytes})) // without any other text of the guest
	return cli.PrintText(&blixardv1.Authority{Certificate: root}, "ca", root)
}

func readGuestFile(cli *cmdclient.Client, vm *blixardv1.VM, path string) ([]byte, error) {
	const maxBytes = 1 << 20
	stream, err := cli.API.Guest.CopyFromVM(cli.Context(), &blixardv1.CopyFromVMRequest{Name: vm.Name, Uid: vm.Uid, Path: path})
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	archive := tar.NewReader(chunk.NewReader(func() ([]byte, error) {
		message, err := chunk.Receive(stream)
		return message.GetData(), err
	}))
	if _, err := archive.Next(); err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(archive, maxBytes))
}

type disableCmd struct {
	Volumes bool `help:"Also delete the certificates, and the internal CA."`
}

func (c *disableCmd) Run(cli *cmdclient.Client) error {
	return deploy.Down(cli, bootspec.IngressProject, "", deploy.DownOptions{Volumes: c.Volumes})
}
