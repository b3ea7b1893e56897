import { AddressPhase } from "@api/address";
import { Actions } from "../actions/Actions";
import { canDelete, createNetwork, deleteNetwork, useNetworks } from "../actions/network";
import { api } from "../api/client";
import { useQuery } from "../state/query";
import { enumText, number } from "../text/format";
import { Answer } from "../ui/Answer";
import { hostLink } from "../ui/links";
import { Page, Section } from "../ui/Section";
import { Table } from "../ui/Table";

export function Networks() {
  const query = useNetworks();
  return (
    <>
      <Page title="Networks" command={["network", "list"]} tools={<Actions of={[createNetwork]} />}>
        <Answer to={query}>
          {(networks) => (
            <Table
              label="Networks"
              rows={networks}
              keyOf={(network) => network.uid}
              columns={{
                Name: (network) => network.name,
                Kind: ({ spec }) => (spec?.bridge ? `Bridge ${spec.bridge}` : spec?.internal ? "Internal" : "Routed"),
                IPv4: ({ spec }) => spec?.cidr,
                IPv6: ({ status }) => status?.cidr6,
                "Addresses in use": ({ status }) =>
                  `${number(status?.usedAddresses)} of ${number(status?.addressCount)}`,
              }}
              actions={(network) => <Actions of={[canDelete(network) && deleteNetwork(network)]} />}
            />
          )}
        </Answer>
      </Page>
      <FloatingAddresses />
    </>
  );
}

function FloatingAddresses() {
  const query = useQuery((options) => api.address.listAddresses({}, options));
  return (
    <Section title="Floating addresses" command={["address", "list"]}>
      <Answer to={query}>
        {({ addresses }) => (
          <Table
            label="Floating addresses"
            rows={addresses}
            empty="None. A floating address offers all published ports, and moves when its host is lost."
            wide="Notes"
            columns={{
              Address: ({ address }) => address,
              State: ({ status }) => enumText(AddressPhase, status?.phase),
              Host: ({ status }) => hostLink(status?.node),
              Notes: ({ status }) => status?.message,
            }}
          />
        )}
      </Answer>
    </Section>
  );
}
