"""Whom a load balancer admits. Upgrades and policies need an API server: ../kubernetes/protection.py has them.

HELM=… python -m unittest balancers
"""

import ipaddress
import unittest

from helm import template

BALANCERS = "service.client.type=LoadBalancer,service.mgmt.type=LoadBalancer"
SERVICES = {"client": "hyc-hypercache", "mgmt": "hyc-hypercache-mgmt"}
PRIVATE = ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16"]
ISSUER = "auth.oidc.issuer=https://id.example,auth.oidc.audience=hyc,auth.peerToken.existingSecret=peers"
CERTIFICATES = "tls.client.existingSecret=tls,tls.client.caKey=ca.crt,tls.mgmt.existingSecret=tls,tls.mgmt.caKey=ca.crt"


def render(*values):
    return template([word for value in (BALANCERS, *values) for word in ("--set", value)])


def ranges(rendered):
    return {name: rendered.one("Service", it)["spec"].get("loadBalancerSourceRanges") for name, it in SERVICES.items()}


class LoadBalancers(unittest.TestCase):
    def test_only_required_credentials_open_one_to_the_internet(self):
        for values, kept_private in {
            "replicaCount=5": ["client", "mgmt"],
            "auth.token.value=t": [],
            "auth.token.existingSecret=t,auth.token.from=environment": [],
            ISSUER: [],
            CERTIFICATES: ["mgmt"],
            f"{CERTIFICATES},tls.client.clientAuth=request": ["client", "mgmt"],
            "tls.client.existingSecret=tls": ["client", "mgmt"],
            "auth.peerToken.existingSecret=peers": ["client", "mgmt"],
            "auth.token.value=t,auth.mode=accept": ["client", "mgmt"],
            "auth.token.value=t,extraEnv[0].name=HYPERCACHE_AUTH_MODE,extraEnv[0].value=accept": ["client", "mgmt"],
            f"{ISSUER},auth.policy.existingSecret=unknown": ["client", "mgmt"],
        }.items():
            with self.subTest(values):
                rendered = render(values)
                self.assertEqual({it: PRIVATE if it in kept_private else None for it in SERVICES}, ranges(rendered))
                self.assertEqual(len(kept_private), rendered.notes.count("ONLY PRIVATE ADDRESSES"))

    def test_the_notes_say_so_first(self):
        self.assertRegex(render().notes, "^THE LOAD BALANCER OF service.client ADMITS ONLY PRIVATE ADDRESSES")
        self.assertRegex(template().notes, "^hyc-hypercache runs")

    def test_ranges_that_are_given_stay(self):
        for name in SERVICES:
            given = render(f"service.{name}.loadBalancerSourceRanges={{0.0.0.0/0}}")
            self.assertEqual(dict.fromkeys(SERVICES, PRIVATE) | {name: ["0.0.0.0/0"]}, ranges(given))
            # The field would override the annotation.
            annotated = render(rf"service.{name}.annotations.service\.beta\.kubernetes\.io/load-balancer-source-ranges=192.0.2.0/24")
            self.assertIsNone(ranges(annotated)[name])

    def test_each_possible_family_has_private_ranges(self):
        for values, families, versions in (
            ("replicaCount=5", ["IPv4"], {4}),
            ("service.ipFamilies={IPv6}", ["IPv6"], {6}),
            ("service.ipFamilyPolicy=PreferDualStack", None, {4, 6}),
            ("service.ipFamilyPolicy=RequireDualStack,service.ipFamilies={IPv6}", ["IPv6"], {4, 6}),
        ):
            with self.subTest(values):
                spec = render(values).one("Service", "hyc-hypercache")["spec"]
                networks = [ipaddress.ip_network(it) for it in spec["loadBalancerSourceRanges"]]
                self.assertEqual((families, versions), (spec.get("ipFamilies"), {it.version for it in networks}))
                self.assertEqual([], [it for it in networks if it.is_global])
