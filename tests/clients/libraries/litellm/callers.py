"""LiteLLM's hook for authentication. A key is JSON in hexadecimal, with the caller's names and limits."""

import json

from litellm.proxy._types import UserAPIKeyAuth


async def authenticate(request, api_key):
    return UserAPIKeyAuth(**json.loads(bytes.fromhex(api_key.removeprefix("sk-"))))
