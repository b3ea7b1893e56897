import { Role } from "@api/access";
import { createFromFileURL } from "../state/route";
import { hasRole } from "../state/status";
import { Page } from "../ui/Section";
import { Tabs } from "../ui/Tabs";
import { FromFile } from "./FromFile";
import { FromImage } from "./FromImage";

const imageURL = "#/create";

export function Create({ tab }: { tab: string }) {
  const mayDeploy = hasRole(Role.ADMIN);
  const isFile = mayDeploy && tab === "file";
  if (!hasRole(Role.EDITOR))
    return (
      <Page title="New VM">
        <p class="empty">Only editors and admins may create VMs.</p>
      </Page>
    );
  return (
    <Page title="New VM">
      {mayDeploy && (
        <Tabs
          label="Source"
          current={isFile ? createFromFileURL : imageURL}
          links={[
            ["From an image", imageURL],
            ["From a file", createFromFileURL],
          ]}
        />
      )}
      {isFile ? <FromFile /> : <FromImage />}
    </Page>
  );
}
