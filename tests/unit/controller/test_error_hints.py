"""A hint fits the mistake that caused the error."""

import pytest

from logcluster.model.errors import InvalidConfig, UnacceptableCredential
from logcluster.model.rights_checks import check_user_name


def test_an_invalid_option_does_not_refer_to_the_node_settings():
    assert InvalidConfig("`user` requires a password").hint == ""


@pytest.mark.parametrize("name", ["anonymous", "__node", ""])
def test_an_invalid_user_name_does_not_blame_the_password(name):
    with pytest.raises(UnacceptableCredential) as caught:
        check_user_name(name)
    assert caught.value.hint == "choose another user name"
