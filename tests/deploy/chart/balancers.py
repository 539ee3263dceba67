"""Whom a load balancer admits. Opening one needs an API server: ../kubernetes/protection.py has that.

HELM=… python -m unittest balancers
"""

import ipaddress
import pathlib
import shutil
import tempfile
import unittest

from helm import CHART, template

BALANCERS = "service.client.type=LoadBalancer,service.mgmt.type=LoadBalancer"
SERVICES = {"client": "hyc-hypercache", "mgmt": "hyc-hypercache-mgmt"}
PRIVATE = ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"]
PREFIX = r"annotations.service\.beta\.kubernetes\.io"
ISSUER = "auth.oidc.issuer=https://id.example,auth.oidc.audience=hyc,auth.peerToken.existingSecret=peers"
CERTIFICATES = "tls.client.existingSecret=tls,tls.client.caKey=ca.crt,tls.mgmt.existingSecret=tls,tls.mgmt.caKey=ca.crt"


def render(*values, api=None):
    """Helm's engine takes no further API groups, so a copy of the chart asks for one that is always there instead of `api`."""
    arguments = [word for value in (BALANCERS, *values) for word in ("--set", value)]
    with tempfile.TemporaryDirectory() as work:
        chart = shutil.copytree(CHART, pathlib.Path(work) / CHART.name)
        if api:
            rules = chart / "templates" / "_protection.tpl"
            rules.write_text(rules.read_text().replace(f'Has "{api}"', 'Has "apps/v1"'))
        return template(arguments, chart=chart)


def ranges(rendered):
    return {name: rendered.one("Service", it)["spec"].get("loadBalancerSourceRanges") for name, it in SERVICES.items()}


class LoadBalancers(unittest.TestCase):
    def test_without_a_cluster_to_ask_credentials_open_none(self):
        for values in "replicaCount=5", "auth.token.value=t", ISSUER, CERTIFICATES:
            with self.subTest(values):
                rendered = render(values)
                self.assertEqual(dict.fromkeys(SERVICES, PRIVATE), ranges(rendered))
                self.assertEqual(2, rendered.notes.count("ONLY PRIVATE ADDRESSES"))

    def test_the_notes_say_so_first(self):
        self.assertRegex(render().notes, "^THE LOAD BALANCER OF service.client ADMITS ONLY PRIVATE ADDRESSES")
        self.assertRegex(template().notes, "^hyc-hypercache runs")

    def test_ranges_that_are_given_stay(self):
        for name in SERVICES:
            given = render(f"service.{name}.loadBalancerSourceRanges={{0.0.0.0/0}}")
            self.assertEqual(dict.fromkeys(SERVICES, PRIVATE) | {name: ["0.0.0.0/0"]}, ranges(given))

    def test_an_annotation_that_lists_callers_gets_no_ranges_beside_it(self):
        for annotation, callers in {
            "load-balancer-source-ranges": "192.0.2.0/24",
            "azure-allowed-ip-ranges": "192.0.2.0/24",
            "azure-allowed-service-tags": "AzureFrontDoor.Backend",
            "aws-load-balancer-security-group-prefix-lists": "pl-00000000",
            "do-loadbalancer-allow-rules": "cidr:192.0.2.0/24",
        }.items():
            with self.subTest(annotation):
                found = ranges(render(f"service.client.{PREFIX}/{annotation}={callers}", f"service.mgmt.{PREFIX}/{annotation}= "))
                self.assertIsNone(found["client"])
                self.assertIn(PRIVATE[0], found["mgmt"])

    def test_each_possible_family_has_private_ranges(self):
        aws, google = "vpcresources.k8s.aws/v1beta1", "networking.gke.io/v1"
        for values, api, families, versions in (
            ("replicaCount=5", None, None, {4, 6}),
            ("service.ipFamilies={IPv4}", None, ["IPv4"], {4}),
            ("service.ipFamilies={IPv6}", None, ["IPv6"], {6}),
            ("service.ipFamilyPolicy=PreferDualStack", None, None, {4, 6}),
            ("service.ipFamilyPolicy=RequireDualStack,service.ipFamilies={IPv6}", None, ["IPv6"], {4, 6}),
            ("replicaCount=5", google, ["IPv4"], {4}),
            ("service.ipFamilyPolicy=PreferDualStack", google, None, {4, 6}),
            ("replicaCount=5", aws, None, {4}),
            ("service.ipFamilyPolicy=PreferDualStack", aws, None, {4}),
            ("service.client.loadBalancerClass=service.k8s.aws/nlb", None, None, {4}),
            (f"service.client.{PREFIX}/aws-load-balancer-type=nlb", None, ["IPv4"], {4}),
            (f"service.client.{PREFIX}/aws-load-balancer-ip-address-type=dualstack", aws, None, {4, 6}),
        ):
            with self.subTest(values, api=api):
                spec = render(values, api=api).one("Service", "hyc-hypercache")["spec"]
                networks = [ipaddress.ip_network(it) for it in spec["loadBalancerSourceRanges"]]
                self.assertEqual((families, versions), (spec.get("ipFamilies"), {it.version for it in networks}))
                self.assertEqual([], [it for it in networks if it.is_global])
