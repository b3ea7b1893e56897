package local

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"text/template"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/durable"
)

// Unit is the name of the systemd service of a Machine.
const Unit = "blixard-local.service"

// unitTemplate mirrors the service in nixflake/modules/host/blixard.nix. VMs survive the daemon, and
// their cgroups are siblings of the daemon's.
var unitTemplate = template.Must(template.New("").Parse(`# Written by 'blixard run'. 'blixard down' stops this service.
[Unit]
Description=VMs of this machine (blixard run)
Documentation=https://github.com/blixard/blixard
Wants=network-online.target
After=network-online.target

[Service]
Type=notify
NotifyAccess=main
ExecStart={{.Command}}
Environment={{.Path}}
Environment={{.Cache}}
Restart=always
RestartSec=1
KillMode=process
OOMPolicy=continue
Delegate=yes
DelegateSubgroup=daemon
TasksMax=infinity
LimitNOFILE=1048576
LimitMEMLOCK=infinity
OOMScoreAdjust=-500

[Install]
WantedBy=multi-user.target
`))

// unitText returns the unit for a command. Hypervisors are found in path.
func unitText(path string, args []string) string {
	var command []string
	for _, a := range args {
		command = append(command, unitQuote(a))
	}
	var b bytes.Buffer
	values := map[string]string{
		"Command": strings.Join(command, " "), "Path": unitQuote("PATH=" + path), "Cache": unitQuote("BLIXARD_CACHE=" + daemon.SetupCache()),
	}
	if err := unitTemplate.Execute(&b, values); err != nil {
		panic(err) // the template itself is wrong
	}
	return b.String()
}

// unitQuote quotes a word for ExecStart and Environment.
func unitQuote(s string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, `%`, `%%`, `$`, `$$`, "\n", `\n`).Replace(s) + `"`
}

// usesSystemd reports whether a Machine is a service.
func usesSystemd() bool {
	return os.Geteuid() == 0 && exists("/run/systemd/system") && isWritable("/etc/systemd/system")
}

// isWritable reports whether files can be created in a directory. On NixOS, units can't be.
func isWritable(dir string) bool {
	f, err := os.CreateTemp(dir, ".blixard-*")
	if err != nil {
		return false
	}
	f.Close()
	return os.Remove(f.Name()) == nil
}

func startUnit(args []string) error {
	if err := durable.WriteFile("/etc/systemd/system/"+Unit, []byte(unitText(os.Getenv("PATH"), args)), 0o644); err != nil {
		return err
	}
	if err := systemctl("daemon-reload"); err != nil {
		return err
	}
	return systemctl("enable", "--now", Unit)
}

func stopUnit() error { return systemctl("disable", "--now", Unit) }

func systemctl(args ...string) error {
	out, err := exec.Command("systemctl", args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, strings.Join(strings.Fields(string(out)), " "))
	}
	return nil
}
