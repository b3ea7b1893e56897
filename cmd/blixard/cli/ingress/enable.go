package ingress

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/network/caddy"
)

type enableCmd struct {
	Email       *string  `placeholder:"ADDRESS" help:"Your address for the account at the CA."`
	CA          *string  `name:"ca" placeholder:"URL" help:"ACME directory, or internal for Caddy's own CA (default, and if empty: Let's Encrypt)."`
	CARoot      *string  `name:"ca-root" placeholder:"FILE" help:"Certificate that verifies the URL of a private CA." predictor:"file"`
	Certificate []string `placeholder:"SECRET" help:"Secret with your own certificate and its key in PEM, or none. Repeatable; replaces all earlier ones."`

	TrustedProxy []string `placeholder:"ADDRESS" help:"Address or range of a proxy whose X-Forwarded-* headers are trusted, or none. Repeatable; replaces all earlier ones."`
	Secret       []string `placeholder:"SECRET" help:"Secret for the lines of a Caddyfile, as the file /run/secrets/SECRET, or none. Repeatable; replaces all earlier ones."`

	SiteConfig   *string `placeholder:"FILE" help:"Lines of a Caddyfile for all HTTPS sites; an empty value removes them." predictor:"file"`
	GlobalConfig *string `placeholder:"FILE" help:"Global options of a Caddyfile; an empty value removes them." predictor:"file"`

	Image  *string        `placeholder:"IMAGE" help:"Image with sh and Caddy 2.6 or newer (default caddy:2.11)." predictor:"image"`
	CPUs   *uint32        `name:"cpus" placeholder:"N" help:"Number of vCPUs (default 1)."`
	Memory *specfile.Size `placeholder:"SIZE" help:"Memory for Caddy (default 512m)."`
	Copies *uint32        `placeholder:"N" help:"Number of hosts that keep the certificates (default 2 on three machines)."`
	DryRun bool           `help:"Show the plan, and change nothing."`
}

func (*enableCmd) LocalNode() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartAlways}
}

func (c *enableCmd) Run(cli *cmdclient.Client) error {
	existing, err := findVM(cli)
	if err != nil {
		return err
	}
	settings, _ := caddy.SettingsOf(existing.GetSpec()) // a new ingress has the defaults
	earlier := settings.Certificates
	if err := c.applyTo(&settings); err != nil {
		return err
	}

	if err := checkProxies(cli, settings.TrustedProxies); err != nil {
		return err
	}

	warning := "The ingress restarts. That closes the open connections and WebSockets of all sites, and visitors wait until it has started."
	for _, secret := range earlier {
		if !slices.Contains(settings.Certificates, secret) {
			warning += " It no longer uses the certificate " + secret + "."
		}
	}

	deployment := deploy.Default()
	deployment.Copies = c.Copies
	deployment.DryRun = c.DryRun
	err = deployment.RunBuiltIn(cli, deploy.BuiltIn{
		Origin:         "blixard ingress enable",
		Project:        projectOf(settings),
		RestartWarning: warning,
		BeforeChange:   func() error { return try(cli, settings) },
	})
	if err != nil || c.DryRun {
		return err
	}

	ingress, err := awaitListening(cli)
	if err != nil || !cli.Format.IsTable() {
		return err
	}
	fmt.Fprintln(cli.Out)
	return printStatus(cli, ingress)
}

// awaitListening returns the ingress once Caddy accepts connections for HTTPS. A deploy does not show that: it accepts a VM
// that listens only at port 80, or at no port after a minute.
func awaitListening(cli *cmdclient.Client) (*blixardv1.Ingress, error) {
	cli.RenewTimeout(5 * time.Minute)
	get := func() (*blixardv1.Ingress, error) { return getIngress(cli) }
	listens := func(ingress *blixardv1.Ingress) (string, bool, error) {
		if ingress.GetVm() == "" {
			return "", false, &failure.Failure{Code: failure.ExitConflict, What: "the ingress is gone", Why: cmdclient.GoneReason}
		}
		return output.OneLine(ingress.Message), ingress.Message == "", nil
	}

	next := fmt.Sprintf("see 'blixard logs %s' and 'blixard vm explain %[1]s'", bootspec.IngressName)
	return cmdclient.NewWait("start Caddy", next, get, listens).Await(cli)
}

// applyTo changes the settings for which the command has flags.
func (c *enableCmd) applyTo(settings *caddy.Settings) error {
	if c.CA != nil && *c.CA != settings.CA {
		settings.CARoot = "" // it would replace the roots that verify the new CA
	}
	draft.SetIfGiven(&settings.CA, c.CA)
	draft.SetIfGiven(&settings.Email, c.Email)
	draft.SetIfGiven(&settings.Image, c.Image)
	draft.SetIfGiven(&settings.VCPUs, c.CPUs)
	draft.SetIfGiven(&settings.MemoryBytes, (*uint64)(c.Memory))
	if len(c.Certificate) > 0 {
		settings.Certificates = withoutNone(c.Certificate)
	}
	if len(c.Secret) > 0 {
		settings.Secrets = withoutNone(c.Secret)
	}
	if len(c.TrustedProxy) > 0 {
		proxies, err := parseProxies(withoutNone(c.TrustedProxy))
		if err != nil {
			return err
		}
		settings.TrustedProxies = proxies
	}

	rootErr := readIfGiven(&settings.CARoot, c.CARoot)
	siteErr := readIfGiven(&settings.SiteConfig, c.SiteConfig)
	globalErr := readIfGiven(&settings.GlobalConfig, c.GlobalConfig)
	if err := cmp.Or(rootErr, siteErr, globalErr, settings.Validate()); err != nil {
		return failure.Usagef("%v", err)
	}
	return nil
}

func withoutNone(values []string) []string {
	return slices.DeleteFunc(values, func(value string) bool { return value == "none" })
}

// readIfGiven sets a field to the content of the file that a flag names. An empty name clears the field.
func readIfGiven(field, path *string) error {
	if path == nil {
		return nil
	}
	content, err := draft.ReadTextFile(cmp.Or(*path, os.DevNull))
	*field = string(content)
	return err
}

func projectOf(settings caddy.Settings) *specfile.Project {
	const volumeBytes = 256 * blixardv1.MiB
	return &specfile.Project{
		Name:     bootspec.IngressProject,
		Services: []*specfile.Service{{VM: specfile.VM{Name: bootspec.IngressName, Spec: settings.Spec()}}},
		Volumes:  []*specfile.Volume{{Resource: specfile.Resource{Name: caddy.Volume}, Spec: &blixardv1.VolumeSpec{SizeBytes: volumeBytes}}},
		Networks: []*specfile.Network{{Resource: specfile.Resource{Name: caddy.Network}, Spec: &blixardv1.NetworkSpec{}}},
	}
}

// try starts Caddy in a temporary VM, so that a bad line, certificate or image never reaches the running ingress.
func try(cli *cmdclient.Client, settings caddy.Settings) error {
	fmt.Fprintln(cli.Err, "Trying the settings in a temporary VM.")
	return vm.WithTemporary(cli, "ingress-trial-", settings.TrialSpec(), func(trial *blixardv1.VM) error {
		code, log, err := runProgram(cli, trial)
		if err != nil || code == 0 {
			return err
		}
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "Caddy does not start with these settings; nothing was changed",
			Why:  output.OneLine(caddy.StartError(log)),
			Next: "correct the lines, the certificates or the image",
		}
	})
}

// runProgram starts the program of a temporary VM, and returns its exit code and the beginning of its output.
func runProgram(cli *cmdclient.Client, temporary *blixardv1.VM) (code int32, log string, _ error) {
	result, err := cli.RunProgram(cli.Context(), &blixardv1.ExecVMStart{Name: temporary.Name, Uid: temporary.Uid, Attach: true})
	return result.Code, result.Stderr, err
}
