// Package caddy configures the Caddy of the ingress, and finds out what it serves.
//
//	visitor ── HTTPS ──► Caddy, in a VM ── HTTP ──► a healthy replica of the domain's service
//	                       │  "who has this name?"
//	                       ▼
//	             the name server of its host ◄── the cluster's table
//
// A reload of Caddy closes all WebSockets. So its configuration names no domain and no replica, and depends only on the
// [Settings]. Caddy orders and renews a certificate during a handshake, if the name is a domain of a VM.
package caddy

import (
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	_ "embed" // for the files below
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"text/template"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

var (
	//go:embed Caddyfile
	caddyfile string
	//go:embed start.sh
	startScript string
)

const (
	// DefaultImage is Caddy's own image.
	DefaultImage = bootspec.IngressRepository + ":2.11"
	// InternalCA is the value of Settings.CA for certificates that Caddy signs itself.
	InternalCA = "internal"
	// RootPath is the root certificate of that CA in the guest.
	RootPath = "/data/caddy/pki/authorities/local/root.crt"
	// Volume has the certificates and the account of the CA.
	Volume = bootspec.IngressProject + "-certificates"
	// Network has only the ingress.
	Network = bootspec.IngressProject
)

// Settings are the choices of an admin. An empty field has its default.
type Settings struct {
	// Image must have sh, mkdir, rm, and Caddy 2.6 or newer.
	Image string `json:"image,omitempty"`
	Email string `json:"email,omitempty"`
	// CA is InternalCA, or the URL of an ACME directory (default: Let's Encrypt). CARoot verifies that URL, and is PEM.
	CA     string `json:"ca,omitempty"`
	CARoot string `json:"caRoot,omitempty"`
	// Certificates are the names of secrets, each with a chain and its key in PEM.
	Certificates []string `json:"certificates,omitempty"`
	// Secrets are the names of secrets for the lines below. Each is the file /run/secrets/NAME.
	Secrets []string `json:"secrets,omitempty"`
	// TrustedProxies are the clients whose X-Forwarded-* headers are passed on.
	TrustedProxies []netip.Prefix `json:"trustedProxies,omitempty"`
	// These are lines of a Caddyfile: for the block of all HTTPS sites, and for that of the global options.
	SiteConfig   string `json:"siteConfig,omitempty"`
	GlobalConfig string `json:"globalConfig,omitempty"`

	VCPUs       uint32 `json:"vcpus,omitempty"`
	MemoryBytes uint64 `json:"memoryBytes,omitempty"`
}

// settingsVariable has the settings as JSON. They may contain passwords, and viewers can't read variables.
const settingsVariable = "INGRESS_SETTINGS"

// SettingsOf is the inverse of Settings.Spec.
func SettingsOf(spec *blixardv1.VMSpec) (s Settings, err error) {
	err = json.Unmarshal([]byte(spec.GetImage().GetEnv()[settingsVariable]), &s)
	return s, err
}

// Both patterns exclude all that has a meaning in a Caddyfile.
var (
	emailPattern = regexp.MustCompile(`^[\w.+'=-]+@[\w.-]+$`)
	urlPattern   = regexp.MustCompile(`^https://[\w.:/\[\]~%?&=-]+$`)
)

// Validate returns the first mistake that can be found without Caddy.
func (s Settings) Validate() error {
	switch {
	case s.Email != "" && !emailPattern.MatchString(s.Email):
		return fmt.Errorf("%q is not an email address", s.Email)
	case s.CA != "" && s.CA != InternalCA && !urlPattern.MatchString(s.CA):
		return fmt.Errorf("the CA %q is neither internal nor a URL with https://", s.CA)
	case s.CARoot != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(s.CARoot)):
		return errors.New("the root of the CA is not a certificate in PEM")
	}
	return nil
}

// Spec returns the VM of the ingress for valid settings, still without its service.
func (s Settings) Spec() *blixardv1.VMSpec {
	spec := s.guest("run")
	spec.Interfaces = interfaceOn(Network)
	for _, port := range []uint32{bootspec.HTTPPort, bootspec.HTTPSPort} {
		spec.Interfaces[0].Ports = append(spec.Interfaces[0].Ports, &blixardv1.PortForward{HostPort: port, GuestPort: port})
	}

	// Caddy 2.6 syncs no file, and a lost certificate counts against the limits of the CA.
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: Volume, Disk: "certificates", MountPoint: "/data", NoCopy: true, Sync: true}}

	spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
	spec.Priority = 100                           // all sites depend on this VM
	spec.StopGrace = blixardv1.Milliseconds(5000) // and new visitors wait while it stops
	return spec
}

// TrialSpec returns a VM without a network and data. Its program ends with the code 0 if Caddy starts with the settings.
func (s Settings) TrialSpec() *blixardv1.VMSpec {
	spec := s.guest("try")
	spec.Interfaces = interfaceOn("none")
	spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	spec.DeleteAfterEnd = true
	spec.Copies = 1
	return spec
}

func interfaceOn(network string) []*blixardv1.Interface {
	return []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: network}}}
}

// guest returns what Spec and TrialSpec share. mode is the argument of start.sh.
func (s Settings) guest(mode string) *blixardv1.VMSpec {
	encoded, _ := json.Marshal(s) // can't fail for strings and numbers
	image := &blixardv1.ContainerImage{
		Reference:  cmp.Or(s.Image, DefaultImage),
		Entrypoint: []string{"sh", "-c", `eval "$START"`, "caddy", mode},
		Env:        map[string]string{"START": startScript, "CADDYFILE": s.caddyfile(), "CA_ROOT": s.CARoot, settingsVariable: string(encoded)},
		User:       "0",
		SizeBytes:  64 * blixardv1.MiB,
		Guest: &blixardv1.GuestOptions{
			Tmpfs:      []string{"/run/caddy"},
			DnsOptions: []string{"timeout:1", "attempts:60"},
			Sysctls:    []string{"net.ipv4.tcp_syn_retries=1", "net.ipv4.ip_local_port_range=49152 65535"},
			CapDrop:    []string{"ALL"},
			CapAdd:     []string{"NET_BIND_SERVICE"},
		},
	}

	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: image}, Vcpus: s.VCPUs, MemoryBytes: s.MemoryBytes}
	for _, secret := range s.Certificates {
		spec.Secrets = append(spec.Secrets, &blixardv1.SecretMount{Secret: secret, Path: "certificates/" + secret + ".pem"})
	}
	for _, secret := range s.Secrets {
		spec.Secrets = append(spec.Secrets, &blixardv1.SecretMount{Secret: secret})
	}
	return spec
}

// noRetries is an address at which nothing listens.
const noRetries = "127.0.0.1:1"

// templateData has the values of the Caddyfile. Package dns explains the ports and the digests.
type templateData struct {
	Settings
	Proxies, NoRetries string
	CADigest, Digest   string
	PathPorts          map[string]int
}

func digest(value any) string {
	encoded, _ := json.Marshal(value) // can't fail for strings and numbers
	return fmt.Sprintf("%.4x", sha256.Sum256(encoded))
}

func (s Settings) caddyfile() string {
	var proxies []string
	for _, proxy := range s.TrustedProxies {
		proxies = append(proxies, proxy.String())
	}
	data := templateData{
		Settings:  s,
		Proxies:   cmp.Or(strings.Join(proxies, " "), "0.0.0.0/32"),
		NoRetries: noRetries,
		CADigest:  digest(s.CA),
		Digest:    digest(s),
		PathPorts: map[string]int{"_https": 9001, "_http": 9002},
	}

	var text strings.Builder
	if err := template.Must(template.New("Caddyfile").Parse(caddyfile)).Execute(&text, data); err != nil {
		panic(err) // the template is a constant
	}
	return text.String()
}
