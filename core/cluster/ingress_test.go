package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

func siteSpec(service string, domains ...string) *blixardv1.VMSpec {
	spec := replicaSpec(service)
	spec.Domains = domains
	return spec
}

func TestDomainBelongsToOneServiceUntilItIsRemoved(t *testing.T) {
	s := newScene(t, "ant")
	s.addVM("web-1", siteSpec("web", "shop.org"))
	s.addVM("web-2", siteSpec("web", "shop.org:8000"))
	wantClaimed := func(cmd *logv1.Command) {
		t.Helper()
		s.refuseField(cmd, logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "spec.domains[0]", text.DomainIsClaimed, "shop.org", "web")
	}
	wantClaimed(createCmd("other", siteSpec("", "SHOP.org")))
	wantClaimed(updateCmd("web-2", siteSpec("blog", "shop.org")))

	s.accept(updateCmd("web-2", siteSpec("web")))
	s.accept(&logv1.PowerOp{Name: "web-1"})
	wantClaimed(createCmd("other", siteSpec("", "shop.org")))

	s.accept(&logv1.DeleteVMOp{Name: "web-1"})
	s.accept(createCmd("other", siteSpec("", "shop.org")))
}

func TestEditorGetsNoDomainAndCannotBeTheIngress(t *testing.T) {
	s := newShopScene(t)

	wantEqual(t, s.denialOf(createCmd("mine", siteSpec("", "bank.org"))), text.DomainNeedsAdmin.Name)
	wantEqual(t, s.denialOf(updateCmd("mine", siteSpec("", "bank.org"))), text.DomainNeedsAdmin.Name)
	if s.denialOf(createCmd("mine", siteSpec(bootspec.IngressService))) == "" {
		t.Error("an editor may create the ingress")
	}
}

func TestOnlyOneProjectSharesANameByPaths(t *testing.T) {
	s := newScene(t, "ant")
	in := func(project string, cmd *logv1.Command) *logv1.Command {
		cmd.Project = project
		return cmd
	}
	wantRefused := func(cmd *logv1.Command, reason *text.Template, args ...any) {
		t.Helper()
		s.refuseField(cmd, logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "spec.domains[0]", reason, args...)
	}

	s.accept(createCmd("web", siteSpec("", "shop.org", "shop.org/static")))
	wantRefused(createCmd("api", siteSpec("", "shop.org/api")), text.DomainOfOtherProject, "shop.org/api", "web", "shop.org")

	// The VM joins the project with the same spec.
	s.accept(in("shop", updateCmd("web", siteSpec("", "shop.org", "shop.org/static"))))
	s.accept(in("shop", createCmd("api", siteSpec("", "shop.org/api"))))
	wantRefused(in("shop", createCmd("second", siteSpec("", "http://shop.org:81/API/"))), text.DomainIsClaimed, "shop.org/api", "api")
	wantRefused(in("blog", createCmd("blog", siteSpec("", "shop.org/blog"))), text.DomainOfOtherProject, "shop.org/blog", "web", "shop.org")

	s.accept(&logv1.DeleteVMOp{Name: "web"})
	wantRefused(in("blog", createCmd("blog", siteSpec("", "shop.org"))), text.DomainOfOtherProject, "shop.org", "api", "shop.org/api")
}
