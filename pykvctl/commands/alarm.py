"""alarm: list and disarm alarms."""

from pykvctl.connection.members import survey
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import Group
from pykvctl.session import Session
from pykvd.client.services import rescue_reports
from pykvd.common.etcd.methods import ALARM
from pykvd.pb import rpc_pb2 as rpc

alarm = Group("alarm", short_help="Alarm related commands")


@alarm.command("list", usage="list", short_help="Lists all alarms")
def list_alarms(session: Session, args: list[str]) -> None:
    """Print the active alarms."""
    if args:
        raise BadArgumentsError("alarm list command accepts no arguments")
    client = session.client

    session.printer.alarm(client.unary(ALARM, rpc.AlarmRequest(), session.timeout_s))


@alarm.command("disarm", usage="disarm", short_help="Disarms all alarms")
def disarm(session: Session, args: list[str]) -> None:
    """Disarm the active alarms one by one and print them together; warn if they will return."""
    if args:
        raise BadArgumentsError("alarm disarm command accepts no arguments")
    client = session.client

    active = client.unary(ALARM, rpc.AlarmRequest(), session.timeout_s)
    disarmed = rpc.AlarmResponse()
    for member in active.alarms:
        request = rpc.AlarmRequest(
            action=rpc.AlarmRequest.DEACTIVATE, memberID=member.memberID, alarm=member.alarm
        )
        response = client.unary(ALARM, request, session.timeout_s)
        disarmed.header.CopyFrom(response.header)
        disarmed.alarms.extend(response.alarms)
    session.printer.alarm(disarmed)
    for text in rescue_reports.after_disarming(disarmed.alarms, survey(session)):
        session.warn(text)
